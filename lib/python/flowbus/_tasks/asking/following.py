"""The parts of a loop over a task's events: the broker's pushes, and the rule that gives text once."""

from __future__ import annotations

import asyncio

from ..._connection.line import Event
from ..base.task_calls import TaskCalls

# With this many bytes waiting, the read ends. It begins again when the loop has caught up.
_MOST_WAITING = 256 * 1024
# About the memory of an event besides its payload.
_EVENT_OVERHEAD = 256
# A piece counts for less. Each read brings all unstored pieces again, so those alone must not end it.
_PIECE_OVERHEAD = 32


class Subscription:
    """Holds what the broker has pushed to one loop, until the loop takes it. It runs on the line's loop."""

    def __init__(self, calls: TaskCalls, read: Event) -> None:
        self._calls, self._read = calls, {**read, "after": 0, "live": True, "patient": True}
        self._waiting: list[Event] = []
        self._bytes = 0
        self._reading: asyncio.Task[Event] | None = None
        self._wake: asyncio.Future[None] | None = None

    async def next(self) -> list[Event]:
        """Returns the answers and pieces that have come since the last call."""
        line = self._calls.line
        while not self._waiting:
            if self._reading is not None and self._reading.done():
                line.check_open()
                reading, self._reading = self._reading, None
                reading.result()
            if self._reading is None:
                self._reading = line.loop.create_task(self._calls.follow(self._read, self._take))
                self._reading.add_done_callback(self._ended)
            self._wake = line.loop.create_future()
            await self._wake
        pushes, self._waiting, self._bytes = self._waiting, [], 0
        return pushes

    def need_stored_text(self) -> None:
        """The loop ignores pieces from now on, so a new read must tell the home that it waits for events."""
        self._read["patient"] = False
        self.close()
        self._reading = None

    def close(self) -> None:
        if self._reading is not None:
            self._reading.cancel()

    def _take(self, push: Event) -> bool:
        """Returns whether the read should stay open."""
        was_awaited = self._wake_loop()
        self._waiting.append(push)
        events = push.get("steps", [push])
        self._read["after"] = push.get("after", self._read["after"])
        overhead = _EVENT_OVERHEAD if "steps" in push else _PIECE_OVERHEAD
        self._bytes += sum(len(str(event["data"])) + overhead for event in events)
        # If nobody waits at a heartbeat, the loop may be abandoned. `next` opens the read again.
        return self._bytes < _MOST_WAITING and (was_awaited or bool(events))

    def _ended(self, reading: asyncio.Task[Event]) -> None:
        if not reading.cancelled():
            reading.exception()  # The loop may be gone, so asyncio shall not log it.
        self._wake_loop()

    def _wake_loop(self) -> bool:
        if self._wake is None or self._wake.done():
            return False
        self._wake.set_result(None)
        return True


class TextCursor:
    """Text comes in pieces, and again in stored events. See "Live text" in docs/implementers/protocol.md."""

    def __init__(self) -> None:
        self._given = self._stored = self._after = 0

    def event(self, event: Event, size: int) -> int:
        """Call this for every event. Returns how many of its `size` plain bytes the loop has already."""
        # Each worker counts from 0. Its first event may be among those that were dropped.
        if event["kind"] in ("begin", "resumed") or event["n"] != self._after + 1:
            self._given = self._stored = 0
        self._after = event["n"]
        if event["kind"] != "text":
            return 0
        self._stored = event.get("textEnd", self._stored + size)
        return self._advance(self._stored, size)

    def piece(self, event: Event, size: int) -> int:
        """Like `event`. A piece behind a hole counts as known: it comes again once an event fills that."""
        return size if event["textEnd"] - size > self._given else self._advance(event["textEnd"], size)

    def _advance(self, end: int, size: int) -> int:
        fresh = min(max(end - self._given, 0), size)
        self._given = max(self._given, end)
        return size - fresh
