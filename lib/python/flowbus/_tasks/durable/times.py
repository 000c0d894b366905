"""The calls of `task.now()` are matched by their order, which timers or I/O of the handler's own may change.

So a call is noted if it has followed the previous one after such a wait. If a replay makes both calls
together, it cannot tell whose time is whose, and stops.
"""

from __future__ import annotations

import asyncio
import datetime
import math
import time
from collections.abc import Awaitable, Callable

from ..._ground.checkpoint_names import NOW
from .actions import digest_of
from .replay import Replay

# Calls count as apart from this distance on, and as together up to this one (s).
_APART = 0.1
_TOGETHER = 0.05
# A replay waits for `_TOGETHER` to see whether the next call comes. It makes only so many of these pauses.
_MOST_PAUSES = 20


class Times:
    def __init__(
        self, replay: Replay, keep: Callable[[str, datetime.datetime], Awaitable[datetime.datetime]]
    ) -> None:
        """`keep` stores a time under a name, or gives the one that an earlier run has stored."""
        self._replay, self._keep = replay, keep
        # By the name of a call: when the previous one got its time.
        self._previous_at: dict[str, float] = {}
        # The names of the calls that must not come yet.
        self._not_due: set[str] = set()
        self._pauses = 0

    async def read(self, now: datetime.datetime) -> datetime.datetime:
        """Calls are counted in each step by itself, because a replay skips finished steps."""
        replay, late = self._replay, self._replay.history.late
        stem = NOW + digest_of(replay.step_name)
        count = replay.count(stem)
        name, following = f"{stem}-{count}", f"{stem}-{count + 1}"
        if name in self._not_due:
            raise replay.guard.diverge(
                "Parallel branches call task.now() together, but an earlier run made these calls one after "
                "the other.",
                "In a branch, read the clock in a step with a name of its own.",
            )
        waited = time.monotonic() - self._previous_at.pop(name, math.inf)
        if name not in replay.history.known and waited >= _APART and not replay.branches.is_prompt:
            late.add_apart(name)
        if following in late.apart:
            late.apart.remove(following)
            self._not_due.add(following)
            self._pauses += 1
            # The pause holds back all results, because the next call could follow from any of them.
            try:
                await replay.attempt.change(asyncio.sleep(_TOGETHER if self._pauses <= _MOST_PAUSES else 0))
            finally:
                self._not_due.remove(following)
        stored = await self._keep(name, now)
        self._previous_at[following] = time.monotonic()
        return stored
