"""A replay first comes to everything that earlier runs have done, and only then does something anew.

Under unchanged code it always can, because every result and error that the handler has had is stored. If it
cannot, the task stops. An *action* is a finished step or tool, a subtask, a clean-up or a question.
"""

from __future__ import annotations

import asyncio
import bisect
import contextlib
import time
from collections.abc import Callable, Coroutine
from typing import Any

from ..._connection.line import Event
from ..._errors import FlowbusError
from ..._ground.checkpoint_names import STATE
from ..._ground.threads import log
from ..base.stops import is_stopped
from .actions import A_TOOL, Action, action_of_step, name_of_step
from .host import read_child
from .old_events import OldEvents
from .order import NEW
from .run import HOP, Run

Explain = Callable[[Action], Coroutine[Any, Any, str]]

PATIENCE = 2
"""How long (s) the handler's other branches get before a stop."""
# They get at most this much more (s) while one of them runs a step.
_MOST_STEP_PATIENCE = 60
# After a bad deploy all open tasks are held, so a longer wait (s) takes no slot.
_KEEP_SLOT = 0.2
_ROLL_BACK = "If the code has changed, deploy the earlier code, and retry the task."


class ReplayGuard:
    def __init__(self, run: Run, old: OldEvents, is_withholding: Callable[[], bool]) -> None:
        self.runs: list[Event] = []
        """The events with which the runs began. The last is this run's, unless that is the first."""
        self.unmet: dict[float, Action] = {}
        """The actions that this run has not come to, by the numbers of their events."""
        self.unmet_late: dict[float, Action] = {}
        """Those of them, and the answers of models, that the handler has begun after a timer of its own."""
        self._run, self._attempt = run, run.attempt
        self._old, self._is_withholding = old, is_withholding

    def reach(self, n: float) -> None:
        self.unmet.pop(n, None)
        self.unmet_late.pop(n, None)

    def run_of(self, n: float) -> int:
        return bisect.bisect(self.runs, n, key=lambda run: run["n"]) - 1

    def took_until(self, n: float, at: float) -> float:
        """No timer of the handler can have taken longer (s) than its run had by this event."""
        began: float = (
            self.runs[self.run_of(n)]["at"] if self.runs else self._attempt.record["startedAt"] or at
        )
        return max(at - began, 0) / 1000

    def action_behind(self, n: float, counts: Callable[[Action], bool] = bool) -> Action | None:
        """An action that followed the event `n`, and that this run has not come to."""
        return next((action for action in self.unmet.values() if action.n > n and counts(action)), None)

    async def before_effect(
        self, effect: str, what: str, compare: Explain, is_like: Callable[[Action], bool] = lambda _: False
    ) -> None:
        """The handler is about to begin a tool, a subtask or a clean-up with a new input.

        `compare` says how it differs from that of a stored action, preferably of one that `is_like` it.
        """
        if not any(action.effect == effect for action in self.unmet.values()):
            return
        await self._attempt.act(self._run.order.until_due(NEW))
        # A deploy may be meant to give a subtask that has failed a better input.
        for twin in [action for action in self.unmet.values() if action.effect == effect and action.subtask]:
            child = await read_child(self._attempt, twin.subtask)
            if child and child["state"] in ("failed", "cancelled") and not is_stopped(child):
                self.reach(twin.n)

        async def explain(first: Action) -> str:
            left, difference = self.action_behind(0, is_like) or first, ""
            with contextlib.suppress(FlowbusError):
                difference = await self._attempt.act(compare(left))
            reason = f"The handler begins {what} with a new input, which could repeat an effect."
            return f"{reason} It has not come to {left}. {difference}".rstrip()

        await self.hold(
            lambda: self.action_behind(0, lambda action: action.effect == effect),
            explain,
            "Otherwise make in a step what differs between runs, such as a time or a random id.",
        )

    async def before_rerun(self, name: str, n: int) -> None:
        """A failed step is about to run again. If it is a tool, other code may have done its work since."""
        if action_of_step(name, n, 0).effect == A_TOOL:
            await self.hold(
                lambda: self.action_behind(n, lambda action: action.effect == A_TOOL),
                f"The handler runs {name_of_step(name)} again, which could repeat a later tool.",
            )

    async def before_step_of_fork(self, name: str) -> None:
        """The handler begins a new step. A fork has another id, and so may open another state unawares."""
        if (fork := self._attempt.record.get("forkOf")) and name.startswith(STATE):
            await self.hold(
                lambda: self.action_behind(
                    0, lambda one: one.n < fork["before"] and one.key.startswith(STATE)
                ),
                "The fork uses another state or key than its first task did before the cut.",
                "Otherwise make in a step each name that holds the id or the address of the task.",
            )

    async def hold(
        self,
        find_open: Callable[[], Action | None],
        reason: str | Explain,
        advice: str = "",
        *,
        may_be_late: bool = False,
    ) -> None:
        """Gives the other branches the time to come to each open action. Otherwise it stops the task.

        Views mark the first event that the text of the stop names.
        """
        if find_open() is None:
            return
        attempt, steps = self._attempt, self._run.steps
        for scope in steps:
            scope.held_calls += 1
        try:
            if (
                await attempt.act(self._wait(find_open, may_be_late, _KEEP_SLOT))
                and await attempt.wait(self._wait(find_open, may_be_late), lambda: True)
                and (left := find_open())  # The branches have gone on while this one waited for its slot.
            ):
                if isinstance(reason, str):
                    raise self.diverge(f"{reason} It has not come to {left}.", advice)
                raise self.diverge(await reason(left), advice)
        finally:
            for scope in steps:
                scope.held_calls -= 1

    async def _wait(
        self, find_open: Callable[[], Action | None], may_be_late: bool, limit: float = 0
    ) -> Action | None:
        """Returns the action that is still open after `limit`, or else when the patience is over."""
        began, extra = time.monotonic(), 0.0
        while (action := find_open()) is not None:
            waited = time.monotonic() - began
            if self._is_withholding():  # The actions behind an error cannot come meanwhile.
                extra = max(extra, waited)
            if any(scope.waits + scope.held_calls == 0 for scope in self._run.running):
                extra = max(extra, min(waited, _MOST_STEP_PATIENCE))
            if self._old.is_old_task:  # Release 0.4.0 has not noted which actions were late.
                extra = max(extra, min(self.took_until(action.n, action.at), _MOST_STEP_PATIENCE))
            if late := action if may_be_late else next(iter(self.unmet_late.values()), None):
                extra = max(extra, self.took_until(late.n, late.at))
            if waited > (limit or PATIENCE + extra):
                break
            await asyncio.sleep(HOP)
        return action

    def diverge(self, reason: str, advice: str = "") -> FlowbusError:
        return self.stop(FlowbusError("REPLAY_DIVERGED", f"{reason} {_ROLL_BACK} {advice}".rstrip()))

    def stop(self, error: FlowbusError) -> FlowbusError:
        """Fails the task without an automatic retry, and returns the error."""
        if (attempt := self._attempt).ended is None:
            attempt.has_external_failure = True
            log.error("The replay of %s has stopped. %s", attempt, error)
            attempt.fail(error, error)
        return error.copy()
