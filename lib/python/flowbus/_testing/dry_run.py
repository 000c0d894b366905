"""Runs a handler on one task without a lease. All of it runs on the line's loop.

The attempt and its rules of replay are the SDK's own. Only the worker and its calls are stand-ins.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Awaitable
from types import ModuleType, SimpleNamespace
from typing import Any, Literal, NoReturn, cast

from .._connection.line import Event
from .._errors import FlowbusError
from .._ground.content import Content
from .._ground.schemas import Capability
from .._ground.threads import Handler, R, log, on_line
from .._mailboxes import Job
from .._tasks.asking.handles import Step
from .._tasks.attempts.attempt import Attempt, Workplace
from .._tasks.attempts.slots import Slots
from .._tasks.base.stops import STOP_PREFIX, is_stop
from .._tasks.base.task_calls import TaskCalls
from .._tasks.durable.actions import name_of_step
from .._tasks.durable.durable import Durable
from .._tasks.durable.guard import PATIENCE
from .._tasks.durable.step_run import StepRun
from .._tasks.models.bypasses import watch_for_bypasses
from .._tasks.working.task import BlockingTask, Task
from .._tasks.writing.pieces import PieceWindow
from .dry_calls import DryCalls

Verdict = Literal["stops", "fails", "unknown"]
Outcome = tuple[Verdict, str] | None
"""None if the task would continue."""

# A blocked handler gets its verdict after so many looks. One that is behind gets longer than a stop takes.
_LOOK_PAUSE = 0.05
_LOOKS_CAUGHT_UP, _LOOKS_BEHIND = 2, (PATIENCE + 1) / _LOOK_PAUSE


def unreadable(error: Exception) -> Outcome:
    return "unknown", f"The check cannot read all of the task. {error}"


def _ignore(*_: object) -> None:
    pass


class DryRun(Attempt):
    def __init__(self, calls: TaskCalls, page: Event, declared: Capability, handler: Handler) -> None:
        """`page` has the task's record and its input."""
        stored = page["task"]
        self._declared, self._handler = declared, handler
        self._outcome: asyncio.Future[Outcome] = calls.line.loop.create_future()
        self._is_over = asyncio.Event()
        self._parked: list[str] = []
        """The new things that the handler has begun."""
        self._reads = self._looks = 0
        self.has_read_headers = False
        self._dry = dry = DryCalls(calls, stored, self)
        origin = {
            "task": dry.record,
            "from": stored["asker"],
            "topic": "_" + stored["to"].replace(":", ".", 1),
        }
        job = SimpleNamespace(
            event=page["input"] | origin, is_lost=False, nack=_ignore, release=_ignore, forget=_ignore
        )
        slots, pieces = Slots(1, _ignore), PieceWindow(dry)
        place = Workplace(dry, slots, pieces, math.inf, self._handle, _ignore, lambda _: False, 86_400)
        super().__init__(place, cast(Job, job))
        self.replay = cast(Durable, self.durable)
        content_of = self.replay.history.content_of
        self.replay.history.content_of = lambda event: self.reading(content_of(event))  # type: ignore[method-assign]
        # Pieces of text would bypass the calls.
        self.writer.write_now = _ignore  # type: ignore[method-assign,assignment]

    async def outcome(self, timeout: float) -> Outcome:
        end, unmet = time.monotonic() + timeout, 0
        guard, idleness = self.replay.guard, self.replay.idleness
        try:
            while not (await asyncio.wait([self._outcome], timeout=_LOOK_PAUSE))[0]:
                is_idle = idleness.counts["working"] <= sum(scope.waits > 0 for scope in self.replay.running)
                is_waiting = is_idle and (idleness.is_waiting or self._dry.has_waited)
                is_blocked = self._reads == 0 and (is_waiting or self._parked)
                before, unmet = unmet, len(guard.unmet) + len(guard.unmet_late)
                self._looks = self._looks + 1 if is_blocked and unmet == before else 0
                if self._looks >= (_LOOKS_BEHIND if unmet else _LOOKS_CAUGHT_UP):
                    self._judge(self._where_blocked())
                elif time.monotonic() > end:
                    problem = f"The handler has neither ended nor come to a wait within {timeout:g} s."
                    self._judge(("unknown", problem))
        finally:
            self._judge(None)
            # As at a suspension, no `except Exception` of the handler runs.
            self.stop(FlowbusError("TASK_SUSPENDED", "The check of the task has ended."))
        outcome = self._outcome.result()
        if not self.has_read_headers:
            return outcome
        without = outcome[1] if outcome else "The task would continue."
        return "unknown", f"The check cannot give the handler its headers. Without them: {without}"

    def _judge(self, outcome: Outcome) -> None:
        if not self._outcome.done():
            self._outcome.set_result(outcome)

    async def _handle(self, _: Attempt, content: Content) -> None:
        task = _DryTask(self, content)
        self.replay.after_cycle = self._handler.after_cycle
        watch_for_bypasses(self)
        if content._failure is not None:
            return self._judge(unreadable(content._failure))
        try:
            if self._declared._input is not None:
                task._checked = await self.checked("input", self._declared._input, content)
            if self.record["startedAt"] is not None:  # Otherwise there is nothing to replay.
                await self._handler(task if self._handler.is_async else BlockingTask(task))
        except Exception as error:  # The attempt would wait for the parked calls before its last step.
            self.fail(error, FlowbusError("TASK_LOST", "The handler has failed."))
        self._judge(None)

    async def park(self, what: str | None) -> NoReturn:
        """Waits for the end of the dry run. `what` is None for a wait that a worker would have too."""
        self._parked += [what] if what else []
        self._looks = 0
        await self._is_over.wait()
        raise cast(FlowbusError, self.ended).copy()

    async def reading(self, read: Awaitable[R]) -> R:
        """Covers each read from the broker. The handler must not see its errors."""
        self._reads += 1
        try:
            return await read
        except FlowbusError as error:
            self._judge(unreadable(error))
            await self.park(None)
        finally:
            self._reads, self._looks = self._reads - 1, 0

    async def content_of(self, event: Event) -> Step:
        return await self.reading(super().content_of(event))

    def _where_blocked(self) -> Outcome:
        """A handler that has come to all stored actions has nothing left to diverge from."""
        for action in (*self.replay.guard.unmet.values(), *self.replay.guard.unmet_late.values()):
            block = next(iter(self._parked), "a wait")
            return "unknown", f"The check cannot see past {block}. The handler has not come to {action}."
        return None

    def _end(self, reason: FlowbusError, last: Event | None) -> None:
        if last is None:
            self._judge(unreadable(reason))
        elif "failure" not in last:
            self._judge(self._where_blocked())
        else:
            message = self._line.keys.decrypt_error(last["failure"]["message"])
            verdict: Verdict = "stops" if is_stop({"cause": "error", "message": message}) else "fails"
            message = message.removeprefix(STOP_PREFIX)
            if self._parked:
                verdict, message = (
                    "unknown",
                    f"The check cannot see past {self._parked[0]}. Beside it: {message}",
                )
            self._judge((verdict, message))
        super()._end(reason, last)
        self._is_over.set()


# The report has the stops and failures of dry runs. In the log they would look like real ones.
log.addFilter(lambda entry: not any(isinstance(each, DryRun) for each in entry.args or ()))


class _DryTask(Task):
    _scope: DryRun

    def __getattribute__(self, name: str) -> Any:
        if name == "headers":
            self._scope.has_read_headers = True
        return super().__getattribute__(name)

    def http_client(self, httpx: ModuleType, /, **options: Any) -> Any:
        async def send(_: object) -> None:
            await self._scope.park("a new request")

        parked = {"transport": httpx.MockTransport(send), "mounts": None, "proxy": None}
        return super().http_client(httpx, **options | parked)

    def _new_run(self, *given: Any) -> StepRun:
        return self._parking(super()._new_run(*given))

    def _new_tool_run(self, *given: Any) -> StepRun:
        return self._parking(super()._new_tool_run(*given))

    def _new_state_run(self, *given: Any) -> StepRun:
        return self._parking(super()._new_state_run(*given))

    def _parking(self, run: StepRun) -> StepRun:
        begin = run.begin

        async def replay_or_park() -> Content:
            stored = await begin()
            return await self._scope.park(name_of_step(run.name)) if stored is None else stored

        run.begin = on_line(replay_or_park)  # type: ignore[method-assign]
        return run
