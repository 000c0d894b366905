"""Keeps a finished tool, subtask or clean-up from running again because a model was asked again.

These effects are found by their input, and a new answer changes that input. A request that is sent while
stored answers are unused may be a new call, or one of theirs after a change. So it contests those answers.
While a contested answer stays unused, no effect begins that has a finished twin behind it.
A contest counts only in a run that has the request. After a rollback, that request replaces nothing.
"""

from __future__ import annotations

import contextlib
from collections.abc import Container
from typing import TYPE_CHECKING

from ._errors import FlowbusError
from ._line import Event
from ._order import NEW
from ._stops import is_stopped

if TYPE_CHECKING:
    from ._durable import Durable


class Repeats:
    def __init__(self, durable: Durable) -> None:
        self._durable, self._guard, self._history = durable, durable.guard, durable.history

    async def check(self, effect: str, no_twins: Container[int] = ()) -> None:
        """Raises REPLAY_DIVERGED. `effect` is the name of one that no run has finished."""
        if self._history.answers.contested:
            await self._durable.attempt.work(self._check(effect, no_twins))

    async def _check(self, effect: str, no_twins: Container[int]) -> None:
        def twins() -> list[int]:
            named = (n for n, each in self._history.effects.items() if each.name == effect)
            return [n for n in named if n in self._guard.unmet and n not in no_twins]

        await self._durable.order.turn(NEW)
        if self._contested_before(twins()):
            await self._drop_failed_subtasks(twins())
        if answer := await self._guard.wait_for(lambda: self._contested_before(twins())):
            raise self._durable.stops.before_repeat(answer, effect)

    async def _drop_failed_subtasks(self, twins: list[int]) -> None:
        """A deploy may be meant to give a subtask that has failed a better input."""
        attempt, effects = self._durable.attempt, self._history.effects
        for n in twins:
            if (effect := effects.get(n)) is None or effect.subtask is None:
                continue
            with contextlib.suppress(FlowbusError):
                op = {"op": "read", "task": effect.subtask, "after": 0, "only": [], "parent": attempt.parent}
                child = (await attempt.calls.call(op))["task"]
                if child["state"] in ("failed", "cancelled") and not is_stopped(child):
                    effects.pop(n, None)
            effect.subtask = None

    def _contested_before(self, twins: list[int]) -> Event | None:
        if not twins:
            return None
        self.enforce_contests()
        log = self._history.answers
        for name, contest in log.contested.items():
            answer, steps = log.stored.get(name), contest["steps"]
            if answer is None or not self._is_replaced(name) or not self.is_unused(answer["n"], steps):
                continue
            twin = next((n for n in twins if n > answer["n"]), 0)
            if twin and self.may_be_replaced(answer["n"], steps[-1] if steps else "", twin):
                return answer
        return None

    def enforce_contests(self) -> None:
        """Lets the contests of an earlier request count once this run has its answer, or a step around it."""
        log = self._history.answers
        for name, contest in log.contested.items():
            if log.rivals_of(name) is None:
                continue
            answer, steps = log.stored.get(name), contest["steps"]
            if (answer and answer["n"] not in log.unused) or self._has_skipped(steps):
                log.enforce(name)

    def _is_replaced(self, name: str) -> bool:
        return self._history.answers.is_contested(name) and name not in self._history.answers.waived

    def is_unused(self, answer: int, steps: list[str]) -> bool:
        """An answer inside a finished step counts as used once the handler has that step's result."""
        return answer in self._history.answers.unused and not self._has_skipped(steps)

    def _has_skipped(self, steps: list[str]) -> bool:
        return any(step in self._history.skipped and step in self._durable.names for step in steps)

    def may_be_replaced(self, answer: int, step: str, up_to: int = 0) -> bool:
        """Whether a request of this run may have taken the place of this answer.

        After a recovery that holds only where the handler has caught up with the earlier path: with its
        actions up to the answer, and its answers up to event `up_to`.
        """
        log = self._history.answers
        if not self._history.recoveries.is_on_old_path(
            answer, step if step in self._durable.step_names else ""
        ):
            return True

        def comes_first(n: int) -> bool:
            return not self._guard.has_left(n) and not self._history.recoveries.may_overtake(answer, n)

        if any(n < answer and comes_first(n) for n in self._guard.unmet):
            return False
        self.enforce_contests()
        return all(
            self._is_replaced(name) or not comes_first(event["n"])
            for name, event in log.stored.items()
            if event["n"] in log.unused and event["n"] < (up_to or answer)
        )

    def has_effect_ahead(self, n: int) -> bool:
        """Whether an effect that followed event `n` is still to come."""
        return any(effect > n and effect in self._guard.unmet for effect in self._history.effects)
