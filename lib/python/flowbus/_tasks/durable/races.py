"""A handler may race a step against a timer of its own. A replay gets results at once, so no timer would win.

An action is therefore noted as *late* if the handler has just cancelled a call, or begins it beside other
work although no result has just come. A replay holds back all that has followed, until the handler begins
that action again.
"""

from __future__ import annotations

import asyncio
import contextlib

from ..._errors import FlowbusError
from .branches import Branches
from .guard import ReplayGuard
from .idleness import Idleness
from .late_actions import LateAction, LateActions
from .order import NEW
from .run import HOP, Run
from .scopes import Scope


class _Barriers:
    """Holds back the results that late actions have overtaken, until the handler begins those again."""

    def __init__(self, run: Run, guard: ReplayGuard, late: list[LateAction]) -> None:
        """A call, a failed step or `now` counts as an action too."""
        self._guard, self._attempt = guard, run.attempt
        # The earliest comes last.
        self._barriers = sorted(late, key=lambda each: -each.place)
        self._passing: asyncio.Task[None] | None = None
        self._guard.unmet_late.update({each.action.n: each.action for each in reversed(self._barriers)})

    def lift(self) -> None:
        for each in self._barriers:
            self._guard.unmet_late.pop(each.action.n, None)

    def holds(self, place: float) -> bool:
        barriers = self._barriers
        while self._passing is None and barriers and barriers[-1].action.n not in self._guard.unmet_late:
            barriers.pop()
        return bool(barriers) and barriers[-1].place < place

    async def let_pass(self, place: float) -> None:
        """All results wait for one task, so that `Order` gets them together."""
        while self.holds(place):
            self._passing = self._passing or self._attempt.calls.line.spawn(self._pass_barrier())
            await self._attempt.act(asyncio.wait([self._passing]))

    async def _pass_barrier(self) -> None:
        with contextlib.suppress(FlowbusError):
            await self._guard.hold(
                lambda: self._guard.unmet_late.get(self._barriers[-1].action.n),
                "An earlier run went on after a timer or other work of its own, and this run does not.",
                "To limit the time of a step, use its option timeout.",
            )
        self._passing = None


class Races:
    def __init__(
        self, run: Run, branches: Branches, idleness: Idleness, guard: ReplayGuard, late: LateActions
    ) -> None:
        self.has_cancelled = False
        """The handler has cancelled a call, and has begun no action since."""
        self._run, self._attempt, self._branches = run, run.attempt, branches
        self._idleness, self._guard, self._late = idleness, guard, late
        # For the late actions outside steps, and for those in each running step that has some.
        self._barriers = _Barriers(run, guard, [])
        self._inner_barriers: dict[Scope, _Barriers] = {}

    def note_start(self, key: str, *, is_new: bool) -> None:
        """The handler begins an action, or calls a model."""
        run = self._run
        if run.is_left_behind:
            return
        has_cancelled, self.has_cancelled = self.has_cancelled, False
        scope = next(reversed(run.around), None)
        if scope and scope.step is None:  # `on_question` is never replayed.
            return
        is_alone = (
            scope.working + scope.waits == 0 if scope else not self._idleness.has_other_work(own_count=0)
        )
        is_prompt = self._branches.is_prompt
        if is_new and (has_cancelled or not (is_alone or is_prompt)):
            self._late.add(key, run.order.furthest, scope.step if scope else None)
        elif is_alone:
            self._branches.note_result()
        elif is_prompt:
            self._branches.note_prompt_action()

    def restore(self, late: list[LateAction]) -> None:
        """Takes the late actions that earlier runs have begun outside steps."""
        self._barriers = _Barriers(self._run, self._guard, late)
        self._guard.unmet.update(self._guard.unmet_late)
        self._branches.start()

    def expect_in(self, scope: Scope) -> None:
        """A try of this step begins."""
        if late := self._late.in_step(scope.step or ""):
            self._inner_barriers[scope] = _Barriers(self._run, self._guard, late)

    def lift_in(self, scope: Scope) -> None:
        """The try has ended."""
        if barriers := self._inner_barriers.pop(scope, None):
            barriers.lift()

    @property
    def _barriers_in_steps(self) -> list[_Barriers]:
        inner = self._inner_barriers
        return [inner[scope] for scope in self._run.steps if scope in inner] if inner else []

    def holds(self, place: float) -> bool:
        """Whether the caller's result with this place must wait for `let_pass`."""
        return self._barriers.holds(place) or any(each.holds(place) for each in self._barriers_in_steps)

    async def let_pass(self, place: float) -> None:
        await self._barriers.let_pass(place)
        await self.let_pass_in_steps(place)

    async def let_pass_in_steps(self, place: float) -> None:
        for each in self._barriers_in_steps:
            await each.let_pass(place)

    async def before_step(self) -> None:
        """A late action may have overtaken this new step, which then has lost a race.

        It runs only once the handler is blocked, which shows that the handler awaits it.
        """
        run = self._run
        with self._idleness.count("working"):
            await self._attempt.act(run.order.until_due(NEW))
            is_overtaken = self.holds(NEW)
            await self.let_pass(NEW)
        while is_overtaken:
            await self._attempt.act(asyncio.sleep(HOP))
            is_overtaken = not run.steps and (
                self._branches.has_new_result or self._idleness.has_other_work(own_count=0)
            )
