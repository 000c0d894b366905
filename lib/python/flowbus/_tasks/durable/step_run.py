"""Replays or runs one step. Its function runs where the handler does, and all else on the line's loop."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Callable
from typing import Any, NamedTuple

from ..._connection.line import Event
from ..._errors import FlowbusError
from ..._ground.checkpoint_names import NOW
from ..._ground.content import Content
from ..._ground.repeating import backoff, jittered
from ..._ground.threads import on_line, shielded
from ..._ground.trace import During
from .actions import action_of_step, is_tool_in, name_of_step
from .checkpoints import as_unstorable, decode_value, encode_error, is_unstorable, refuse_links
from .idleness import Wait
from .order import NEW
from .replay import Replay
from .run import StepState
from .scopes import Try

_LONGEST_BACKOFF = 30.0
# A step that waits for its next try looks this often (s) whether its worker drains.
DRAIN_CHECK = 0.25


class Tries(NamedTuple):
    most: int
    backoff: float
    timeout: float | None


_ONCE = Tries(1, 0, None)


class StepRun(StepState):
    """One call of `Task.step`. Call `close` on the line's loop in any case."""

    def __init__(self, durable: Replay, name: str, tries: Tries = _ONCE) -> None:
        super().__init__(name)
        self._durable, self.name = durable, name
        self._tries, self._backoff, self.timeout = tries
        self._try = Try(durable)
        self._began = time.monotonic()
        self._working = contextlib.ExitStack()

    @on_line
    async def begin(self) -> Content | None:
        """Returns the stored result. None means that the function must run now."""
        durable, history, name = self._durable, self._durable.history, self.name
        durable.check_caller()
        if name in durable.names:
            problem = f"The task has a step or a sleep named {name} already."
            raise FlowbusError("BAD_OPTION", f"{problem} In a loop, put an index or an id into the name.")
        durable.names.add(name)
        durable.idleness.replay_cost += 1
        for outer in durable.steps:
            outer.inner.append(name)
        durable.begin(name, is_new=name not in history.checkpoints and name not in durable.inner)
        while (earlier := durable.inner.get(name)) is not None and not earlier._closed.is_set():
            await durable.attempt.act(earlier._closed.wait())
        self.scope = earlier.scope if earlier else self.scope
        if earlier is not None and earlier._result is not None:
            history.reach([name], self.scope.actions)
            n = earlier._failed_at
            if n is None or await durable.failures.raises_again(n, is_of_earlier_try=True):
                return await self._give_again(earlier._result, earlier._stored_at)
        if self.scope.text is not None:
            self.scope.text.remove_taken_back()
        if durable.steps:
            durable.inner[name] = self
        if (event := history.checkpoints.get(name)) is not None:
            durable.guard.reach(event["n"])
            history.reach([name])
            has_failed = "threw" in event["checkpoint"]
            with durable.idleness.count("working"):
                if not has_failed or await durable.failures.raises_again(event["n"], forks=True):
                    self._result = await self._skip(event)
                    self._stored_at, self._failed_at = event["n"], event["n"] if has_failed else None
                    return self._result
                await durable.guard.before_rerun(name, event["n"])
            del history.checkpoints[name]
            history.entered.setdefault(name, 0)
        if earlier or event:
            history.expect([name, *self.scope.actions])
        if durable.races.holds(NEW) and not history.entered.get(name):
            await durable.races.before_step()
        await self._begin_try(is_first=True)
        return None

    async def _give_again(self, result: Content, place: float) -> Content:
        """An earlier try of the step around this one has had the result, and has taken its text back."""
        durable = self._durable
        if durable.races.holds(place):
            with durable.idleness.count("working"):
                await durable.until_result_due(place)
        if self.scope.text is not None and (text := self.scope.text.remove_taken_back()):
            await durable.attempt.work(durable.write(text, self.scope))
        return result

    async def _skip(self, event: Event) -> Content:
        """Takes the answers and notes of a step that does not run, and writes its text."""
        durable, history, name = self._durable, self._durable.history, self.name
        content = await durable.attempt.content_of(event)
        await durable.until_result_due(event["n"])
        # Only now, after an await: an `ask` that runs beside the step has taken its answer meanwhile.
        if (used := history.used.get(name)) is not None:
            history.drop_answers(used["answers"])
            durable.last_note_used = max(durable.last_note_used, used["lastNote"])
        history.passed_checkpoint(event["n"], name)
        if name in history.missing_text:
            await durable.attempt.change(durable.write(history.missing_text[name], self.scope))
        # Only now: if this call is cancelled, the next try of a step around it needs the checkpoint.
        history.checkpoints.pop(name, None)
        return content

    async def _begin_try(self, *, is_first: bool = False) -> None:
        durable, idleness = self._durable, self._durable.idleness
        if durable.begins_no_step:
            self._working.close()
            await durable.leave_at(self.name)
        if self._closed.is_set():
            return
        self._working.close()  # A step counts once, in whichever try.
        self._working.enter_context(idleness.count("working"))
        await idleness.get_slot()
        if is_first:
            await self._before_run()
            await durable.guard.before_step_of_fork(self.name)
        durable.history.passed(Wait("worker", self.name))
        if reason := durable.attempt.ended or durable.refusal or durable.expiry:
            raise reason.copy()
        if not self._closed.is_set():
            durable.names.difference_update(self.scope.inner)
            self.scope.restart()
            durable.unfinished.add(self.scope)
            durable.running.add(self.scope)
            durable.races.expect_in(self.scope)

    async def _before_run(self) -> None:
        """A step that an earlier run has begun is no new one, and neither is a look at the clock."""
        durable = self._durable
        if (entered_at := durable.history.entered.get(self.name)) is None:
            return await durable.before_new(None if self.name.startswith(NOW) else name_of_step(self.name))
        await durable.attempt.act(durable.order.until_due(entered_at or NEW))
        await durable.flush()

    def entered(self) -> contextlib.AbstractContextManager[None]:
        """Covers one try."""
        self._try = Try(self._durable)
        return self.scope.entered(self._try)

    def expire(self) -> FlowbusError:
        problem = f"The timeout of {self.timeout:g} s has ended {name_of_step(self.name)}."
        self._try.expiry = FlowbusError("TIMEOUT", problem)
        for react in list(self._try.on_expiry):
            self._durable.attempt.calls.line.loop.call_soon_threadsafe(react)
        return self._try.expiry.copy()

    def span(self) -> During:
        """Covers one try, so a replay records none."""
        return self._durable.attempt.calls.line.tracing.step(self.name)

    def call(self, function: Callable[..., Any], args: tuple[Any, ...]) -> Any:
        return function(*args)

    def decode(self, stored: Content) -> Any:
        """Raises a stored error."""
        return decode_value(self.name, stored)

    @on_line
    async def succeeded(self, value: Content, **fields: object) -> Content:
        durable = self._durable
        self._end_try()
        if self.scope.refusal is not None:
            raise self.scope.refusal.copy()
        refuse_links(self.name, value, durable.link_secrets)
        self._result = value
        try:
            n = await self._store(fields, value)
        except FlowbusError as error:
            if error.code in ("PAYLOAD_TOO_LARGE", "TASK_FULL"):
                as_unstorable(error)
            raise
        if not self.name.startswith(NOW):
            durable.history.ran_step()
            if self.name in durable.inner:  # It is an action for the next try of the step around it.
                durable.history.actions[self.name] = action = action_of_step(self.name, n, time.time() * 1000)
                durable.history.late.apply_own(action)
        return value

    @on_line
    async def failed(self, error: Exception, *, is_final: bool = False) -> Content | None:
        """Returns the stored copy of the error, which every run gets. None means that the next try is due."""
        durable = self._durable
        self._end_try()
        self._result = None
        self._tries -= 1
        is_final = is_final or is_unstorable(error)
        if durable.attempt.ended is not None:
            raise error
        if is_final or self._tries == 0 or durable.refusal or durable.expiry:
            stored = encode_error(error)
            self._result, self._failed_at = stored, durable.order.furthest
            # The handler must get the step's error, even if the task has no room for it.
            with contextlib.suppress(FlowbusError):
                self._failed_at = await self._store({"threw": True}, stored)
            return stored
        await durable.attempt.act(durable.take_text_back(self.scope))
        # Half of the wait is random, so that steps which failed together do not try again together.
        end = time.monotonic() + jittered(self._backoff)
        self._backoff = backoff(1, self._backoff, max(self._backoff, _LONGEST_BACKOFF))
        while time.monotonic() < end and not durable.begins_no_step:
            await durable.attempt.act(asyncio.sleep(min(end - time.monotonic(), DRAIN_CHECK)))
        durable.history.expect(self.scope.actions)  # The next try is a replay of this step.
        await self._begin_try()
        return None

    def note_cancel(self) -> None:
        self._durable.races.has_cancelled = True

    def close(self) -> None:
        self._closed.set()
        self._end_try()
        self._working.close()

    def _end_try(self) -> None:
        self._durable.running.discard(self.scope)
        self._durable.races.lift_in(self.scope)

    async def _store(self, fields: Event, value: Content) -> int:
        """The function has had its effects, so this goes on even if the caller is cancelled."""
        checkpoint = {"name": self.name, "ms": round((time.monotonic() - self._began) * 1000), **fields}
        durable, actions = self._durable, self.scope.actions
        if self.name in durable.history.entered:
            # It may end without the actions of its earlier tries or runs. No replay comes to them.
            actions += [one.key for one in durable.guard.unmet.values() if is_tool_in(one.key, self.name)]
            durable.history.reach([self.name, *actions])
        n = await shielded(durable.attempt.work(durable.store_step(self.scope, checkpoint, value)))
        self._stored_at = n
        await durable.stored(n)
        return n
