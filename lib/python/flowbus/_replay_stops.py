"""Fails a task with REPLAY_DIVERGED before it acts on a replay in doubt. `_guard` keeps the doubts."""

from __future__ import annotations

from typing import TYPE_CHECKING

from ._checkpoint_names import DIVERGED, FORGET
from ._errors import FlowbusError, describe
from ._guard import Change
from ._line import Event
from ._threads import log

if TYPE_CHECKING:
    from ._durable import Durable

_NOT_SENT = "The request was not sent, because the LLM could call the same tools again."
_ROLL_BACK = "Deploy the earlier code, and retry the task."
_IF_REWORDED = (
    "Or use by_position, if you have only reworded requests, and their order, number and data are the same."
)
# The code may be unchanged then, so a rollback need not help. The keys are those of `Change.on_retry`.
_AFTER_RECOVERY = {
    "same": "A retry takes it for the same call, and gives it the stored answer. "
    "If that is wrong, cancel the task.",
    "other": "A retry takes it for another call, and runs its tools and subtasks. "
    "If that is wrong, cancel the task.",
    None: "Unless the code has changed, cancel the task.",
}
_RECOVERED = (
    "A step or call that had failed has now succeeded, so the request may hold other data. "
    "If the code has changed, deploy the earlier code before you retry."
)


class ReplayStops:
    def __init__(self, durable: Durable) -> None:
        self._attempt, self._guard, self._bookkeeping = durable.attempt, durable.guard, durable.bookkeeping
        self._history = durable.history

    async def check_action(self, action: str) -> None:
        """The handler is about to begin a new step, question, subtask or clean-up."""
        for answer in self._unrun_tools():
            del self._guard.doubts[answer["n"]]
        if doubted := await self._guard.wait_for(lambda: self._guard.doubted):
            raise self.diverge(doubted, f"The task has stopped before {action}.")

    async def check_call(self) -> None:
        """The handler is about to send a request to a model."""
        if doubted := await self._guard.wait_for(lambda: next(iter(self._unrun_tools()), None)):
            effect = "Its tools were not run, perhaps because their input no longer fits their schema."
            raise self.diverge(doubted, effect)

    def _unrun_tools(self) -> list[Event]:
        return [answer for answer, doubt in self._guard.doubts.values() if doubt == "reused-tools"]

    async def check_result(self) -> None:
        """The handler has returned."""
        if doubted := self._guard.doubted:
            raise self.diverge(doubted, "The task has stopped before its result.")
        self._bookkeeping.store_reuses()
        await self._bookkeeping.until_stored()

    def check_failure(self, error: Exception) -> None:
        """The handler has raised, perhaps because a call was refused, or has got an answer it cannot use."""
        for answer, doubt in self._guard.doubts.values():
            if doubt == "refused":
                self.diverge(answer, _NOT_SENT)
            elif doubt != "skipped":
                self.diverge(answer, f'The handler has raised "{describe(error)[:200]}".')

    def refuse(self, answer: Event) -> FlowbusError:
        """The error for a request that is not sent. The handler may still fall back to this answer."""
        self._guard.doubts[answer["n"]] = (answer, "refused")
        return self._error_for(answer, _NOT_SENT)

    def before_repeat(self, answer: Event, effect: str) -> FlowbusError:
        """Stops the task before a tool, subtask or clean-up that may repeat one which followed the answer."""
        outcome = f"The task has stopped before {effect}, which could run a second time."
        name, history = answer["checkpoint"]["name"], self._history
        on_retry = history.recoveries.is_on_old_path(answer["n"]) and self._change_of(answer).on_retry
        if on_retry == "same" and self._attempt.ended is None:
            # The retry would find the new answer before the stored one.
            self._bookkeeping.store_soon(FORGET, [history.answers.contested[name]["by"]])
        if on_retry != "other":
            return self.diverge(answer, outcome)
        self._bookkeeping.note("waived", name)
        self._bookkeeping.store_findings()
        return self.stop(self._error_for(answer, outcome))

    def diverge(self, answer: Event, outcome: str) -> FlowbusError:
        """Stops the task. `outcome` says what has not happened because of the doubt."""
        if self._attempt.ended is None:
            self._bookkeeping.store_soon(DIVERGED, answer["n"])
        return self.stop(self._error_for(answer, outcome))

    def stop(self, error: FlowbusError) -> FlowbusError:
        """Fails the task for good, and returns the error."""
        if (attempt := self._attempt).ended is None:
            attempt.has_external_failure = True
            log.error("The replay of %s has stopped. %s", attempt, error)
            attempt.fail(error, error)
        return error.copy()

    def _change_of(self, answer: Event) -> Change:
        contest = self._history.answers.contested.get(answer["checkpoint"]["name"])
        stored = Change(contest["parts"], contest.get("onRetry")) if contest else Change([])
        return self._guard.changes.get(answer["n"], stored)

    def _error_for(self, answer: Event, outcome: str) -> FlowbusError:
        """A task's record keeps only the start of the message, so the remedy comes before the outcome."""
        change = self._change_of(answer)
        where = f" in its {' and '.join(change.parts)}" if change.parts else ""
        sentences = [f"A request differs from LLM call {self._guard.call_of(answer['n'])}{where}."]
        if self._history.recoveries.is_on_old_path(answer["n"]):
            sentences += [_AFTER_RECOVERY[change.on_retry], _RECOVERED]
        else:
            sentences += [_ROLL_BACK, _IF_REWORDED] if change.suits_position else [_ROLL_BACK]
        return FlowbusError("REPLAY_DIVERGED", " ".join([*sentences, outcome]))
