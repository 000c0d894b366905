"""A handler may race a step against a timer of its own. A replay gets results at once, so no timer would win.

An action is therefore noted as *late* if the handler has just cancelled a call, or begins it beside other
work although no result has just come. A replay holds back all that has followed, until the handler begins
that action again.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import time
from typing import TYPE_CHECKING

from ._actions import Action
from ._errors import FlowbusError
from ._idleness import HOP
from ._order import NEW

if TYPE_CHECKING:
    from ._durable import Durable

# A task has fewer late actions than this. So the places of those between two checkpoints are fractions.
_MOST_STARTS = 2**16
# Silence for this long (s) makes an action late at once. After a stall, a timer overtakes the ticks.
_STALL = 0.1


class LateActions:
    """The items of `LATE`: an action's key, the last checkpoint before it, and the waits not listed yet."""

    def __init__(self) -> None:
        self.stored: dict[str, tuple[float, Action]] = {}
        """By their keys. Each has overtaken the results behind its place."""
        self.unstored: list[tuple[str, int, list[str]]] = []
        self.starts: dict[str, float] = {}
        """By key: the places of the starts in one run whose actions have not come yet."""
        # By the name of a wait: the place of the first start behind its end.
        self._waits: dict[str, float] = {}
        self._unlisted_waits: list[str] = []
        self._count = 0

    def restore(self, key: str, after: int, waits: list[str]) -> None:
        self._count += 1
        self.starts[key] = place = after + self._count / _MOST_STARTS
        for wait in waits:
            self._waits.setdefault(wait, place)

    def apply(self, action: Action, key: str) -> None:
        """Takes each stored action. `key` is that of its start."""
        if key in self.starts:
            self.stored[action.key] = self.starts.pop(key), action
        else:
            self.stored.pop(action.key, None)

    def place_of_wait(self, name: str) -> float:
        return self._waits.get(name, math.inf)

    def note_wait_end(self, name: str) -> None:
        if name not in self._waits:
            self._unlisted_waits.append(name)

    def add(self, key: str, after: float) -> None:
        self.unstored.append((key, int(after), self._unlisted_waits))
        self._unlisted_waits = []


class Races:
    def __init__(self, durable: Durable) -> None:
        self.has_cancelled = False
        """The handler has cancelled a call, and has begun no action since."""
        self._durable, self._guard, self._attempt = durable, durable.guard, durable.attempt
        # The earliest comes last.
        self._barriers: list[tuple[float, Action]] = []
        self._passing: asyncio.Task[None] | None = None
        self._ticks_left = 0
        self._active_at = 0.0
        """When the handler got its last result, or began the last action that followed from it."""

    def note_result(self) -> None:
        """The handler gets a result, on which it may act."""
        if self._ticks_left == 0:
            self._tick()
        self._ticks_left, self._active_at = 2, time.monotonic()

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
        is_alone = not durable.has_other_work(own_count=0)
        is_prompt = self._ticks_left > 0 and time.monotonic() - self._active_at < _STALL
        if is_new and (has_cancelled or not (is_alone or is_prompt or durable.around)):
            durable.history.late.add(key, durable.order.furthest)
            for scope in durable.around:  # A replay that skips the step must not wait for this.
                scope.actions.append(key)
        elif is_alone:
            self.note_result()
        elif is_prompt and not durable.around:
            self._active_at = time.monotonic()

    def restore(self, late: list[tuple[float, Action]]) -> None:
        """Takes the late actions of earlier runs. A call, a failed step or `now` counts as one too."""
        self._barriers = sorted(late, reverse=True)
        self._guard.unmet_late = {action.n: action for _, action in reversed(self._barriers)}
        self._guard.unmet.update(self._guard.unmet_late)

    def holds(self, place: float) -> bool:
        """Whether a result with this place must wait for `let_pass`."""
        barriers = self._barriers
        while self._passing is None and barriers and barriers[-1][1].n not in self._guard.unmet_late:
            barriers.pop()
        return bool(barriers) and barriers[-1][0] < place

    async def let_pass(self, place: float) -> None:
        """All results wait for one task, so that `Order` gets them together."""
        while self.holds(place):
            self._passing = self._passing or self._attempt.calls.line.spawn(self._pass_barrier())
            await self._attempt.act(asyncio.wait([self._passing]))

    async def _pass_barrier(self) -> None:
        with contextlib.suppress(FlowbusError):
            await self._guard.hold(
                lambda: self._guard.unmet_late.get(self._barriers[-1][1].n),
                "An earlier run went on after a timer or other work of its own, and this run does not.",
                "To limit the time of a step, use its option timeout.",
            )
        self._passing = None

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
