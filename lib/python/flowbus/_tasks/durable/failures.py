"""After a failed attempt, a failed step, call, subtask or question runs again if nothing depended on it.

The order of events cannot tell that, because parallel branches also end after the failure. So the error is
*withheld* while the other branches go on. If they come to all actions behind it, it runs again. Otherwise it
is raised again.
"""

from __future__ import annotations

import asyncio
import time
from collections import defaultdict
from collections.abc import Callable

from .actions import Action
from .guard import PATIENCE, ReplayGuard
from .idleness import Idleness
from .old_events import OldEvents
from .order import NEW
from .run import Run

# The other branches get no further if they take no result for this long (s). They may run in threads.
_STUCK_AFTER = 0.1


class Failures:
    def __init__(self, run: Run, old: OldEvents, guard: ReplayGuard, idleness: Idleness) -> None:
        self.failed_at = 0
        """The number of the last event that has ended an attempt, other than by a crash."""
        self.stopped_run = 0
        """The errors before this event are not withheld. That may have changed the winner of a race."""
        self.released_at = 0
        """An operator has let all failures before this event run again."""
        self.unstored: list[float] = []
        """The errors that this run has raised again, until `RETHROWN` lists them."""
        self.later_runs: defaultdict[float, set[int]] = defaultdict(set)
        """By the number of an error: the runs that have raised it again."""
        self._run, self._old, self._guard, self._idleness = run, old, guard, idleness
        # The errors after which this run could take another path than an earlier one.
        self._forks: set[float] = set()
        self._withheld: dict[asyncio.Future[bool], tuple[float, Callable[[], object]]] = {}
        # How long (s) this run may still wait for branches that do work of their own.
        self._patience = float(PATIENCE)
        self._deciding: asyncio.Task[None] | None = None

    def note_run(self, n: float) -> None:
        """The latest run has had this error, so its further actions may depend on it."""
        self.later_runs[n].add(len(self._guard.runs) - 1)

    def raised_again(self, n: float) -> None:
        self.note_run(n)
        self.unstored.append(n)

    def dependent_of(self, n: float) -> Action | None:
        """An action that may have depended on the error `n`, and that this run has not come to."""
        if n < self.released_at:
            return None
        guard = self._guard
        runs = {guard.run_of(n), *self.later_runs.get(n, ())}
        return guard.action_behind(n, lambda action: guard.run_of(action.n) in runs)

    def action_behind_fork(self) -> Action | None:
        """No new step or question may take the place of this action."""
        return next(filter(None, map(self.dependent_of, self._forks)), None)

    async def raises_again(self, n: float, *, is_of_earlier_try: bool = False, forks: bool = False) -> bool:
        """Whether the handler gets the error of event `n` again.

        With `forks`, it must then come to the same actions as before. Without, it must only if the error
        comes later than it did.
        """
        # The retries of release 0.4.0 could leave the path behind an error.
        if n > self._old.last:
            self._forks.add(n)
        later = (self._guard.runs[run]["n"] for run in self.later_runs.get(n, ()) if run >= 0)
        is_settled = not is_of_earlier_try and max(later, default=0) > self.failed_at
        stands = (is_settled or n < self.stopped_run) and self.dependent_of(n) is not None
        stands = stands or await self._stands(n, is_of_earlier_try, lambda: self.dependent_of(n))
        if stands:
            self.raised_again(n)
        if not stands or (not forks and self._run.order.last <= n):
            self._forks.discard(n)
        return stands

    async def keeps_answer(self, n: float, *, is_of_earlier_try: bool) -> bool:
        """Whether the handler gets an answer again, although an edit or a new try may be meant to mend it."""
        return await self._stands(n, is_of_earlier_try, lambda: self._guard.action_behind(n))

    async def _stands(self, n: float, is_of_earlier_try: bool, find_open: Callable[[], object]) -> bool:
        if n > self.failed_at and not is_of_earlier_try:
            return True
        if find_open() is None:
            return False
        attempt = self._run.attempt
        self._withheld[verdict := attempt.calls.line.loop.create_future()] = (n, find_open)
        if self._deciding is None or self._deciding.done():
            self._deciding = attempt.calls.line.spawn(self._decide())
        try:
            with self._idleness.count("working"):
                await attempt.act(asyncio.wait([verdict]))
            return bool(verdict.result())
        finally:
            self._withheld.pop(verdict, None)

    @property
    def is_withholding(self) -> bool:
        return bool(self._withheld)

    async def _decide(self) -> None:
        """When the other branches get no further, the earliest error stands."""
        withheld, unmet, order = self._withheld, self._guard.unmet, self._run.order
        while withheld:
            before, began = (len(unmet), order.last), time.monotonic()
            await asyncio.sleep(_STUCK_AFTER)
            if self._run.attempt.ended is not None:
                return
            await order.until_due(NEW)
            free = [verdict for verdict, (_, find_open) in withheld.items() if find_open() is None]
            is_stuck = bool(withheld) and not free and before == (len(unmet), order.last)
            if is_stuck and self._patience > 0:
                self._patience -= time.monotonic() - began
                continue
            for verdict in [min(withheld, key=lambda each: withheld[each][0])] if is_stuck else free:
                del withheld[verdict]
                verdict.set_result(is_stuck)

    def stop(self) -> None:
        if self._deciding is not None:
            self._deciding.cancel()
