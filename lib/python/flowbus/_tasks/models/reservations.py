"""Counts the estimates of running calls against the budget, so that parallel calls cannot overrun it."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable


class Reservations:
    def __init__(self, read_left: Callable[[], Awaitable[float]]) -> None:
        """`read_left` returns the tokens that the budget has left, or raises BUDGET_SPENT."""
        self._read_left = read_left
        # The sums of all estimates that were reserved, and of those whose calls have ended.
        self._begun = self._ended = 0
        # The last read, as what `_begun` may reach. It misses the usage of calls that ended meanwhile.
        self._limit = 0.0
        self._reads = 0
        self._lock, self._has_ended = asyncio.Lock(), asyncio.Event()

    @contextlib.asynccontextmanager
    async def reserve(self, tokens: int) -> AsyncIterator[None]:
        """Waits while running calls may use up the budget. Report the call's usage inside the block."""
        reads = self._reads
        async with self._lock:
            # Calls that have queued behind a read share it.
            while reads == self._reads or self._begun >= self._limit:
                ended = self._ended
                self._has_ended.clear()
                self._limit = ended + max(1, await self._read_left())
                self._reads += 1
                if self._begun >= self._limit:
                    await self._has_ended.wait()
            self._begun += tokens
        try:
            yield
        finally:
            self._ended += tokens
            self._has_ended.set()
