"""An unnamed request that holds today's date changes overnight, which stops its task. Tests rarely see it."""

from __future__ import annotations

import datetime
from weakref import WeakSet

from ..._ground.threads import log

_warned: WeakSet[object] = WeakSet()


def warn_if_dated(bus: object, body: bytes) -> None:
    """Warns once for each bus."""
    now = datetime.datetime.now().astimezone()
    dates = {f"{now:%Y-%m-%d}", f"{now.astimezone(datetime.timezone.utc):%Y-%m-%d}", f"{now:%B %d, %Y}"}
    if bus not in _warned and any(date.encode() in body for date in dates):
        _warned.add(bus)
        log.warning(
            "A request to an LLM holds today's date. If it comes from the clock, the task stops when it is "
            "replayed on another day. Read the clock with task.now(), or name the conversation with "
            "task.http_client(httpx2, name=...)."
        )
