"""Hands the results of a replay to the handler in the order in which they first ended.

The place of a checkpoint is the number of its step. Waits that ended beside other work have places between
those. All of it runs on the line's loop, while the handler has a loop or threads of its own.
"""

from __future__ import annotations

import asyncio
import bisect
import contextlib
import heapq
import itertools
import math
from collections.abc import Callable, Iterator

from ..._ground.threads import is_from_user_thread

UNPLACED = 2.0**50
"""A wait without a stored place has this one plus the time of its end, so it comes after stored results."""
NEW = math.inf
"""The place of what no earlier run has begun."""
# A branch may need a while to ask for its next result, so a later result waits this long (s) for it. Nobody
# may ever ask, as for a removed step, so a run makes only so many of these pauses.
_GAP_PAUSE = 0.05
_MOST_GAP_PAUSES = 40
# A thread, or the client of a model, gets this long (s) to take in a result before the next one goes out.
_SLOW_PAUSE = 0.02
# A call or a result needs some cycles of the line's loop on its way from or to the handler.
_LINE_CYCLES = 4


class Order:
    def __init__(self, after_cycle: Callable[[Callable[[], object]], object]) -> None:
        self.last = 0.0
        """The place of the last result that the handler has got."""
        self.furthest = 0.0
        """The highest of those places so far. A later run may have inserted a step before earlier ones."""
        self.stored: list[float] = []
        """The places of all stored results, ascending."""
        self._after_cycle = after_cycle
        self._waiting: list[tuple[float, int, bool, asyncio.Future[None]]] = []
        self._arrivals = itertools.count()
        self._fetches = self._gap_pauses = 0
        self._has_branches = False
        self._changed = asyncio.Event()
        self._handing: asyncio.Task[None] | None = None

    async def until_due(self, place: float, *, is_slow: bool = False) -> None:
        """Returns when the result with this place may go to the handler."""
        is_thread, loop = is_from_user_thread(), asyncio.get_running_loop()
        is_slow = (is_slow or is_thread) and place != NEW
        heapq.heappush(self._waiting, (place, next(self._arrivals), is_slow, go := loop.create_future()))
        self._has_branches |= is_thread or len(self._waiting) > 1
        self._changed.set()
        if self._handing is None or self._handing.done():
            self._handing = loop.create_task(self._hand_out())
        await go

    def note(self, place: float) -> None:
        """The handler gets this result."""
        self.last, self.furthest = place, max(place, self.furthest)

    def between(self) -> float:
        """A new place behind all results so far, for an event whose number is not known."""
        return int(self.furthest) + 1 - 1 / (2 + next(self._arrivals))

    @contextlib.contextmanager
    def fetching(self) -> Iterator[None]:
        """No result is handed out meanwhile, because the caller may ask for an earlier one next."""
        self._fetches += 1
        try:
            yield
        finally:
            self._fetches -= 1
            self._changed.set()

    def stop(self) -> None:
        if self._handing is not None:
            self._handing.cancel()

    async def _hand_out(self) -> None:
        while self._waiting:
            await self._until_quiet()
            if self._skips_result:
                if await self._changes_within(_GAP_PAUSE):
                    continue
                self._gap_pauses += 1
                self._has_branches = len(self._waiting) > 1
                await self._until_quiet()
            place, _, is_slow, go = heapq.heappop(self._waiting)
            if go.done():  # Its caller was cancelled.
                continue
            if place < UNPLACED:
                self.note(place)
            go.set_result(None)
            if is_slow and self._waiting:
                await self._changes_within(_SLOW_PAUSE)

    @property
    def _skips_result(self) -> bool:
        at = bisect.bisect(self.stored, self.last)
        may_pause = self._has_branches and self._gap_pauses < _MOST_GAP_PAUSES
        return may_pause and at < len(self.stored) and self.stored[at] < self._waiting[0][0]

    async def _until_quiet(self) -> None:
        """Returns when the handler has had a cycle in which it has asked for nothing."""
        while True:
            self._changed.clear()
            has_run = asyncio.Event()
            await _line_cycles()
            self._after_cycle(has_run.set)
            await has_run.wait()
            await _line_cycles()
            if self._fetches:
                await self._changed.wait()
            elif not self._changed.is_set():
                return

    async def _changes_within(self, seconds: float) -> bool:
        with contextlib.suppress(asyncio.TimeoutError):
            await asyncio.wait_for(self._changed.wait(), seconds)
        return self._changed.is_set()


async def _line_cycles() -> None:
    for _ in range(_LINE_CYCLES):
        await asyncio.sleep(0)
