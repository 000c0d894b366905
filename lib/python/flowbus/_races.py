"""A handler may race a step against a timer of its own. A replay gets results at once, so no timer would win.

An action is therefore noted as *late* if the handler has just cancelled a call, or begins it beside other
work although no result has just come. A replay holds back all that has followed, until the handler begins
that action again.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import dataclasses
import time
from collections.abc import Iterator
from typing import TYPE_CHECKING

from ._errors import FlowbusError
from ._idleness import HOP
from ._late_actions import LateAction
from ._order import NEW
from ._scopes import Scope

if TYPE_CHECKING:
    from ._durable import Durable

# Silence for this long (s) makes an action late at once. After a stall, a timer overtakes the ticks.
_STALL = 0.1


@dataclasses.dataclass
class _Branch:
    """The code behind one step's result up to the next, with the tasks and threads that it has started."""

    active_at: float = dataclasses.field(default_factory=time.monotonic)
    """When it got its last result."""
    calls: int = 0
    """The open calls that it has made right after a result."""


_branch = contextvars.ContextVar[_Branch | None]("flowbus_branch", default=None)


def begin_branch() -> None:
    """The handler calls this when it has the result of a step."""
    _branch.set(_Branch())


class _Barriers:
    """Holds back the results that late actions have overtaken, until the handler begins those again."""

    def __init__(self, durable: Durable, late: list[LateAction]) -> None:
        """A call, a failed step or `now` counts as an action too."""
        self._guard, self._attempt = durable.guard, durable.attempt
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
    def __init__(self, durable: Durable) -> None:
        self.has_cancelled = False
        """The handler has cancelled a call, and has begun no action since."""
        self._durable, self._guard, self._attempt = durable, durable.guard, durable.attempt
        # For the late actions outside steps, and for those in each running step that has some.
        self._barriers = _Barriers(durable, [])
        self._inner_barriers: dict[Scope, _Barriers] = {}
        self._first_branch = _Branch()
        self._ticks_left = 0
        self._active_at = 0.0
        """When the handler got its last result, or began the last action that followed from it."""

    def note_result(self) -> None:
        """The handler gets a result, on which it may act."""
        if self._ticks_left == 0:
            self._tick()
        self._ticks_left = 2
        self._active_at = self._own_branch.active_at = time.monotonic()

    @property
    def _own_branch(self) -> _Branch:
        return _branch.get() or self._first_branch

    @contextlib.contextmanager
    def call_of_branch(self) -> Iterator[None]:
        branch = self._own_branch
        counts = time.monotonic() - branch.active_at < _STALL
        branch.calls += counts
        try:
            yield
        finally:
            branch.calls -= counts

    @property
    def is_prompt(self) -> bool:
        """Whether a result has woken the caller. If it leaves a call open, only its own results count."""
        branch, now = self._own_branch, time.monotonic()
        has_left_call = branch.calls > 0 and now - branch.active_at >= _STALL
        return self._ticks_left > 0 and now - self._active_at < _STALL and not has_left_call

    def _tick(self) -> None:
        """A clock alone would also count the time for which the handler computes."""

        def count() -> None:
            self._ticks_left -= 1
            if self._ticks_left > 0:
                self._tick()

        def wait_for_handler() -> None:
            if self._attempt.ended is None:
                self._durable.idleness.after_turn(count)

        self._attempt.calls.line.loop.call_later(HOP, wait_for_handler)

    def note_start(self, key: str, *, is_new: bool) -> None:
        """The handler begins an action, or calls a model."""
        durable = self._durable
        if durable.is_left_behind:
            return
        has_cancelled, self.has_cancelled = self.has_cancelled, False
        scope = next(reversed(durable.around), None)
        if scope and scope.step is None:  # `on_question` is never replayed.
            return
        is_alone = scope.working + scope.waits == 0 if scope else not durable.has_other_work(own_count=0)
        is_prompt = self.is_prompt
        if is_new and (has_cancelled or not (is_alone or is_prompt)):
            durable.history.late.add(key, durable.order.furthest, scope.step if scope else None)
        elif is_alone:
            self.note_result()
        elif is_prompt:
            self._active_at = time.monotonic()

    def restore(self, late: list[LateAction]) -> None:
        """Takes the late actions that earlier runs have begun outside steps."""
        self._barriers = _Barriers(self._durable, late)
        self._guard.unmet.update(self._guard.unmet_late)
        self._first_branch = _Branch()

    def expect_in(self, scope: Scope) -> None:
        """A try of this step begins."""
        if late := self._durable.history.late.in_step(scope.step or ""):
            self._inner_barriers[scope] = _Barriers(self._durable, late)

    def lift_in(self, scope: Scope) -> None:
        """The try has ended."""
        if barriers := self._inner_barriers.pop(scope, None):
            barriers.lift()

    @property
    def _barriers_in_steps(self) -> list[_Barriers]:
        inner = self._inner_barriers
        return [inner[scope] for scope in self._durable.steps if scope in inner] if inner else []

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
        durable = self._durable
        with durable.idleness.count("working"):
            await self._attempt.act(durable.order.turn(NEW))
            is_overtaken = self.holds(NEW)
            await self.let_pass(NEW)
        while is_overtaken:
            await self._attempt.act(asyncio.sleep(HOP))
            is_overtaken = not durable.steps and (self._ticks_left > 0 or durable.has_other_work(own_count=0))
