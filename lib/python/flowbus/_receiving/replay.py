"""Decides which past messages a subscription gets.

A message of the JSON protocol names no subscription and no place in the history. So each subscription
remembers its latest messages. After a reconnect it asks for a little too much, and drops what it has had.
"""

from __future__ import annotations

import time
from collections import OrderedDict

from .._connection.line import Event

_REMEMBERED = 10_000
# Messages of different publishers may arrive this far out of order (s).
_OVERLAP = 2.0


class Seen:
    def __init__(self, replay: Event | None) -> None:
        self._replay = replay
        self._timestamps: OrderedDict[int, float] = OrderedDict()
        self._began = self._latest = self._latest_arrival = time.time()
        # Replayed messages before this time are for other subscriptions, or the reader has had them.
        self._floor = self._began if replay is None else 0.0

    def is_new(self, event: Event) -> bool:
        """Notes the message, and returns whether the reader shall get it."""
        at = event["timestamp"] / 1e6
        identity = hash((event["from"], event["topic"], event["priority"], at, event["sequence"]))
        is_replayed = "replayed" in event
        if is_replayed and at < self._floor:
            return False
        if (is_replayed or "retained" in event) and identity in self._timestamps:
            return False
        self._timestamps[identity] = at
        if len(self._timestamps) > _REMEMBERED:
            self._timestamps.popitem(last=False)
        if "retained" not in event:
            self._latest, self._latest_arrival = at, time.time()
        return True

    def replay(self, *, is_resuming: bool) -> Event | None:
        """The field `replay` for the next subscribe."""
        if self._replay is None or not is_resuming:
            return self._replay
        self._floor = min(self._timestamps.values(), default=self._began)
        # The publisher's clock may be ahead of this one, so the earlier time counts.
        return {"since": round((time.time() - min(self._latest, self._latest_arrival) + _OVERLAP) * 1000)}
