"""The calls of `task.now()` are matched by their order, which timers or I/O of the handler's own may change.

So a call is noted if it has followed the previous one after such a wait. If a replay makes both calls
together, it cannot tell whose time is whose, and stops.
"""

from __future__ import annotations

import asyncio
import datetime
import math
import time
from typing import TYPE_CHECKING

from ._actions import digest_of
from ._checkpoint_names import NOW

if TYPE_CHECKING:
    from ._durable import Durable

# Calls count as apart from this distance on, and as together up to this one (s).
_APART = 0.1
_TOGETHER = 0.05
# A replay waits for `_TOGETHER` to see whether the next call comes. It makes only so many of these pauses.
_MOST_PAUSES = 20


class Times:
    def __init__(self, durable: Durable) -> None:
        self._durable = durable
        # By the name of a call: when the previous one got its time.
        self._previous_at: dict[str, float] = {}
        # The names of the calls that must not come yet.
        self._not_due: set[str] = set()
        self._pauses = 0

    async def read(self, now: datetime.datetime) -> datetime.datetime:
        """Calls are counted in each step by itself, because a replay skips finished steps."""
        durable, late = self._durable, self._durable.history.late
        stem = NOW + digest_of(durable.step_name)
        count = durable.count(stem)
        name, following = f"{stem}-{count}", f"{stem}-{count + 1}"
        if name in self._not_due:
            raise durable.guard.diverge(
                "Parallel branches call task.now() together, but an earlier run made these calls one after "
                "the other.",
                "In a branch, read the clock in a step with a name of its own.",
            )
        waited = time.monotonic() - self._previous_at.pop(name, math.inf)
        if name not in durable.history.known and waited >= _APART and not durable.races.is_prompt:
            late.add_apart(name)
        if following in late.apart:
            late.apart.remove(following)
            self._not_due.add(following)
            self._pauses += 1
            # The pause holds back all results, because the next call could follow from any of them.
            try:
                await durable.attempt.change(asyncio.sleep(_TOGETHER if self._pauses <= _MOST_PAUSES else 0))
            finally:
                self._not_due.remove(following)
        stored = await durable.step(name, lambda: asyncio.sleep(0, now))
        self._previous_at[following] = time.monotonic()
        return stored
