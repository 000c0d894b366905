"""A task as its handler sees it."""

from __future__ import annotations

import datetime
import hashlib
import math
import re
import time
from collections.abc import Awaitable, Callable
from types import ModuleType
from typing import Any, Generic, NoReturn, overload

from ..._errors import FlowbusError
from ..._ground import checks as check
from ..._ground.content import Content, encode
from ..._ground.encryption import Unencrypted
from ..._ground.generics import Data
from ..._ground.threads import Blocking, R, blocking, blocking_as, on_line
from ..asking import asking, clean_up, sharing
from ..asking.handles import BlockingTaskHandle, Step
from ..asking.resolving import MOST_NAME
from ..asking.turns import Turn, Turns
from ..attempts.attempt import Attempt
from ..attempts.earlier_turns import EarlierTurns
from ..attempts.notes import Notes
from ..attempts.promises import Promises
from ..attempts.questions import Questions
from ..base.usage import MOST_TOKENS
from ..durable.durable import Durable
from ..durable.step_call import run_blocking_step, run_step
from ..durable.step_run import StepRun, Tries
from ..durable.tools import MOST_TOOL_NAME, ToolRun, Tools
from ..models.http_clients import HttpClients
from ..models.spending import Spending
from ..quotas import Quota, QuotaTicket
from ..state.state import BlockingState, State
from ..state.state_lines import AttemptLine

_YEAR = 366 * 86_400
_TRIES = 5


class _Part(Generic[R]):
    """Like `functools.cached_property`, but threads that race for the first use get the same object."""

    def __init__(self, make: Callable[[Task], R]) -> None:
        self._make = make

    def __set_name__(self, _: type, name: str) -> None:
        self._name = name

    def __get__(self, task: Task | None, _: type) -> R:
        part: R = self if task is None else vars(task).setdefault(self._name, self._make(task))  # type: ignore[assignment]
        return part


class Task(Content[Data]):
    """A task that this agent works on. The handler's return value is its result.

    A cancel, the deadline and the timeout stop the handler. An `async def` gets `CancelledError`. A plain
    `def` sees `stopped`, and its calls on the task raise TASK_LOST or TIMEOUT.
    """

    # Most tasks need none of these.
    _questions = _Part(lambda task: Questions(task._scope))
    _notes = _Part(lambda task: Notes(task._scope))
    _promises = _Part(lambda task: Promises(task._scope, task._durable_for("promise", "promise")))
    _turns = _Part(lambda task: EarlierTurns(task._scope))
    _tools = _Part(lambda task: Tools(task._durable_for("tool", "tool")))
    _spending = _Part(lambda task: Spending(task._scope))
    _clients = _Part(lambda task: HttpClients(task._scope, task._spending))

    def __init__(self, attempt: Attempt, content: Content) -> None:
        self._adopt(content)
        record, job = attempt.record, attempt.job.event
        self.id: str = record.get("id") or job.get("id") or str(job["offset"])
        self.address: str | None = record.get("address")
        """It names the task in the whole cluster. A plain job has none."""
        self.sender: str = record.get("asker") or job["from"]
        self.owner: str = record.get("owner") or self.sender
        """The owner of its id and its conversation. It stays when an asker without a name restarts."""
        self.attempt: int = record.get("attempts") or job["attempt"]
        self.conversation: str | None = record.get("conversation")
        self.labels: dict[str, str] = record.get("labels", {})
        self.tenant: str | None = record.get("tenant")
        self.headers: dict[str, str] = job.get("headers", {})
        self.traceparent: str | None = job.get("traceparent")
        self._scope: Attempt = attempt

    @property
    def idempotency_key(self) -> str:
        """The key for a service that must act only once for this task.

        It is the same in every attempt and retry, and no other task has it, not even one with the same `id`.
        Add a word for each effect, as in `f"{task.idempotency_key}-refund"`.
        """
        record, job = self._scope.record, self._scope.job.event
        if self.address is not None:
            return f"{self.address.partition('@')[0]}-{record['createdAt']}"
        name = f"{self.sender} {job['topic']} {self.id} {job['sequence']}"
        return f"{hashlib.sha256(name.encode()).hexdigest()[:16]}-{job['timestamp']}"

    @property
    def stopped(self) -> bool:
        """Whether the work is no longer wanted. A plain `def` should look between its stages."""
        return self._scope.ended is not None

    @property
    def suspended(self) -> bool:
        """Whether a durable handler is stopped only because it waits. A `finally` can tell by this."""
        return self._scope.ended is not None and self._scope.ended.code == "TASK_SUSPENDED"

    @property
    def _is_heard(self) -> bool:
        durable = self._scope.durable
        return self.address is not None and not (durable and durable.is_silent)

    subtask = asking.task
    on_cancel = clean_up.on_cancel

    @on_line
    async def progress(self, data: object) -> None:
        """Tells followers how far the work is, in at most 60 KiB. Returns when that is stored."""
        content = encode(data)
        await (self._scope.store({"kind": "progress"}, content) if self._is_heard else self.write(""))

    @on_line
    async def write(self, text: str) -> None:
        """Adds text of any length to the task's stream. It waits only while much text is unsent."""
        if not isinstance(text, str):
            check.refuse("The text", "a string", text)
        if text and (durable := self._scope.durable) is not None:
            if durable.expiry or any(each.error is not None for each in durable.tries[-1:]):
                return None
            durable.has_model_text |= durable.has_called_model and not durable.steps
            if durable.steps and self._is_heard:
                return await self._scope.act(durable.write(text))
        if self._is_heard:
            await self._scope.act(self._scope.writer.write(text))
        else:  # Its branch is still on its way to the catch-up point.
            await self._scope.change(self._scope.writer.write(""))

    @on_line
    async def ask(
        self, question: object, *, timeout: float | datetime.timedelta | None = None, plain: bool = False
    ) -> Any:
        """Asks the asker, and returns the answer's `data`. Raises TIMEOUT after `timeout` seconds.

        In a durable handler, a question that an earlier run has asked gets its stored answer.
        With `plain`, the question is not encrypted, and its answer need not be.
        """
        content = encode(question)
        if not isinstance(plain, bool):
            check.refuse("plain", "True or False", plain)
        if plain:
            content = Unencrypted(content.encoding, content.payload)
        if self.address is None:
            raise _no_task("asker to answer")
        if isinstance(timeout, datetime.timedelta):
            timeout = timeout.total_seconds()
        if timeout is not None:
            check.seconds("timeout", timeout, 0.001, _YEAR)
        return await self._questions.ask(content, math.inf if timeout is None else timeout)

    @on_line
    async def promise(
        self, name: str, *, timeout: float | datetime.timedelta | None = None, plain: bool = False
    ) -> Any:
        """Waits until `Bus.resolve` has given the promise `name` its value, and returns its `data`.

        Raises TIMEOUT after `timeout` seconds. A later run gets the same value, or the same TIMEOUT.
        With `plain`, an encrypted task accepts an unencrypted value. Needs `durable`.
        """
        if re.search(r"[\0-\x1f\x7f-\x9f]", check.text("The name", name, MOST_NAME)):
            check.refuse("The name", "a text without control characters", name)
        if not isinstance(plain, bool):
            check.refuse("plain", "True or False", plain)
        if isinstance(timeout, datetime.timedelta):
            timeout = timeout.total_seconds()
        if timeout is not None:
            check.seconds("timeout", timeout, 0, _YEAR)
        return await self._promises.wait(name, timeout, plain)

    @on_line
    async def share(
        self,
        *,
        answer: bool = False,
        question: object = None,
        ttl: float | None = None,
        origin: str | None = None,
    ) -> str:
        """Makes a URL with which anybody can follow this task for `ttl` seconds, by default 7 days.

        With `answer`, it may answer the open question, or else the next. With `question`, it may answer only
        that one, and shows no other. `origin` is where people reach the broker.
        """
        attempt, durable = self._scope, self._scope.durable
        task = sharing.target(attempt.record)
        # A replay makes its link again but sends it to nobody, so that link is not checked.
        if is_sent := not (durable and durable.is_silent):
            step = durable.steps[-1].step if durable and durable.steps else None
            task |= check.given(run=attempt.parent and attempt.parent["run"], step=step)
        link = await attempt.change(sharing.share(attempt, task, answer, question, ttl, origin))
        if is_sent and (answer or question is not None):
            await self._questions.add_link(question, lambda: self.unshare(link))
        return link

    @on_line
    async def unshare(self, link: str | None = None) -> None:
        """Withdraws one link of this task, or all."""
        task = sharing.target(self._scope.record)
        await self._scope.change(sharing.unshare(self._scope.calls, task, link))

    @on_line
    async def notes(self, *, wait: float = 0) -> list[Step]:
        """The asker's notes that this attempt has not had yet. It waits `wait` seconds for the first."""
        seconds = min(check.seconds("wait", wait), _YEAR)
        return [] if self.address is None else await self._notes.take(seconds)

    @on_line
    async def turns(self, *, limit: int | None = None, all: bool = False) -> Turns[Turn]:
        """The earlier done tasks with this one's asker, target, tenant and `conversation`, oldest first.

        It gives the latest `limit` of them: 20 by default, and 1,000 at most.
        A durable handler gets the same ones in every replay. Raises BAD_OPTION in a subtask.
        `all` includes the cancelled and failed tasks, which a turn's `state` tells apart.
        If some turns are missing, the list's `gaps` says why.
        """
        return await self._turns.get(limit, all)

    def http_client(
        self,
        httpx: ModuleType,
        /,
        *,
        name: str | None = None,
        quota: Quota | None = None,
        by_position: bool = False,
        keep_prompts: bool = False,
        sync: bool = False,
        **options: Any,
    ) -> Any:
        """An `httpx.AsyncClient` for a vendor's model client. It is closed when the attempt ends.

        Its requests count as the task's usage, and get a 402 once the budget is spent. In a durable handler,
        a request that an earlier run has finished gets its stored response. A GET only passes through.

        Args:
            httpx: The module that the vendor's client uses: `httpx2`, or `httpx` for an older one.
            name: Names one conversation. Its requests then keep their answers after an edit of the prompt.
            quota: Every request waits for it. A 429 pauses all its users, and the request is repeated.
            by_position: In a replay, a changed request gets the next stored answer, whatever has changed.
            keep_prompts: Stores each request too, so that admins see it in the dashboard. Needs `durable`.
            sync: Gives a blocking `httpx.Client`, for code in a thread.
            options: Those of `httpx.AsyncClient`. By default it waits 600 s, and follows redirects.
        """
        if keep_prompts and self.address is not None and self._scope.durable is None:
            raise _not_durable("keep_prompts")
        name = None if name is None else check.text("name", name, 128)
        return self._clients.make(httpx, name, quota, bool(by_position), bool(keep_prompts), sync, options)

    def quota(self, quota: Quota, *, tokens: float = 0) -> QuotaTicket:
        """Like `Bus.quota`, with the task's priority. The wait does not count towards its timeout."""
        return self._spending.ticket(quota, tokens)

    @on_line
    async def add_usage(
        self,
        model: str,
        *,
        input: int = 0,
        output: int = 0,
        cached: int = 0,
        reasoning: int = 0,
        estimated: bool = False,
        ms: int = 0,
    ) -> None:
        """Counts the tokens of a call that bypasses `http_client`.

        `cached` is a part of `input`, and `reasoning` a part of `output`. `ms` is the time of the call.
        A replay that reports the same tokens again adds nothing.
        """
        usage = {
            "model": check.text("model", model, 2048),
            "input": check.whole("input", input, 0, MOST_TOKENS),
            "output": check.whole("output", output, 0, MOST_TOKENS),
            "estimated": bool(estimated),
        }
        for part, count in {"cached": cached, "reasoning": reasoning, "ms": ms}.items():
            if check.whole(part, count, 0, MOST_TOKENS):
                usage[part] = count
        if end_span := self._scope.calls.line.tracing.model_call(model):
            end_span(usage, None, None)
        if not self.stopped:
            with self._spending.working():
                await self._spending.report(self._spending.send_once(usage))

    @on_line
    async def check_budget(self) -> None:
        """Raises BUDGET_SPENT if no tokens are left. The task then fails, whatever the handler returns."""
        await self._spending.check_budget()

    @overload
    async def step(
        self,
        name: str,
        function: Callable[..., Awaitable[R]],
        /,
        *args: Any,
        retry: bool | int = ...,
        backoff: float = ...,
        timeout: float | None = ...,
    ) -> R: ...

    @overload
    async def step(
        self,
        name: str,
        function: Callable[..., R],
        /,
        *args: Any,
        retry: bool | int = ...,
        backoff: float = ...,
        timeout: float | None = ...,
    ) -> R: ...

    async def step(
        self,
        name: str,
        function: Callable[..., Any],
        /,
        *args: Any,
        retry: bool | int = False,
        backoff: float = 1,
        timeout: float | None = None,
    ) -> Any:
        """Calls `function(*args)`, and stores its result. A later run of a durable handler gets that instead.

        Args:
            name: Each step and sleep of a task needs a name of its own.
            function: It runs on the handler's loop. For one that blocks, pass `asyncio.to_thread` before it.
            retry: Calls it again when it raises. A number is the most tries, and True means five.
            backoff: The seconds before the second try. They double with each further one, up to 30.
            timeout: Cancels a try after these seconds, and fails it with TIMEOUT.
        """
        run = self._new_run(name, function, _tries_of(retry, backoff, timeout))
        return await run_step(run, function, args)

    @overload
    async def tool(
        self,
        name: str,
        input: object,
        function: Callable[..., Awaitable[R]],
        /,
        *args: Any,
        id: str | None = ...,
        retry: bool | int = ...,
        backoff: float = ...,
        timeout: float | None = ...,
    ) -> R: ...

    @overload
    async def tool(
        self,
        name: str,
        input: object,
        function: Callable[..., R],
        /,
        *args: Any,
        id: str | None = ...,
        retry: bool | int = ...,
        backoff: float = ...,
        timeout: float | None = ...,
    ) -> R: ...

    async def tool(
        self,
        name: str,
        input: object,
        function: Callable[..., Any],
        /,
        *args: Any,
        id: str | None = None,
        retry: bool | int = False,
        backoff: float = 1,
        timeout: float | None = None,
    ) -> Any:
        """Runs a tool call of an LLM like a step. A later run finds it by `name`, `input` and a count.

        Args:
            function: If it needs an argument `key` beside `args`, it gets a text that is the same in every
                run of this call, for idempotent APIs.
            id: The id that the LLM gave the call. It finds the call after a deploy has changed its input,
                or has replaced `task.step(id)`.
        """
        run = self._new_tool_run(name, input, function, id, _tries_of(retry, backoff, timeout))
        return await run_step(run, function, args)

    @on_line
    async def sleep(self, name: str, until: float | datetime.timedelta | datetime.datetime, /) -> None:
        """Waits for seconds or until a date, for at most a year. It counts from the handler's first run."""
        durable = self._durable_for("sleep", name)
        if isinstance(until, datetime.datetime):
            until = max(until.timestamp() - time.time() - self._scope.broker_ahead, 0)
        seconds = until.total_seconds() if isinstance(until, datetime.timedelta) else until
        await durable.sleep(name, check.seconds("The time", seconds, 0, _YEAR))

    @on_line
    async def now(self) -> datetime.datetime:
        """The time in UTC at which the first run of a durable handler made this call."""
        return await self._durable_for("now", "now").now()

    def state(self, name: str, *, plain: bool = False) -> State:
        """The state with this name that the task's whole tree shares with the asker of its root.

        With `plain`, it accepts unencrypted values although the agent encrypts.
        """
        if self.address is None:
            raise _no_task("state")
        return State(AttemptLine(self._scope, self._new_state_run), name, plain)

    def _new_state_run(self, durable: Durable, name: str) -> StepRun:
        return StepRun(durable, name)

    def _durable_for(self, call: str, name: str) -> Durable:
        if self.address is None:
            raise _no_task("checkpoints")
        if self._scope.durable is None:
            raise _not_durable(f"task.{call}()")
        if check.text("The name", name, 128).startswith("@") or re.search(r"[\0-\x1f\x7f]", name):
            check.refuse("The name", "a text without control characters that does not begin with @", name)
        return self._scope.durable

    def _new_run(self, name: str, function: object, tries: Tries) -> StepRun:
        durable = self._durable_for("step", name)
        if not callable(function):
            check.refuse("The step", "a function, as in task.step(name, work, argument)", function)
        return StepRun(durable, name, tries)

    def _new_tool_run(
        self, name: str, input: object, function: object, id: str | None, tries: Tries
    ) -> StepRun:
        self._durable_for("tool", check.text("The name", name, MOST_TOOL_NAME))
        if not callable(function):
            check.refuse("The tool", "a function, as in task.tool(name, input, work, argument)", function)
        if id and not isinstance(id, str):
            check.refuse("id", "a string", id)
        return ToolRun(self._tools, name, input, id, tries)

    @on_line
    async def later(self, seconds: float) -> NoReturn:
        """Stops the handler, and lets the task come again after `seconds`. That uses no attempt."""
        last = {"kind": "later", "ms": max(1, round(check.seconds("seconds", seconds, 0, 86_400) * 1000))}
        reason = FlowbusError("TASK_LOST", f"The handler has put the task off for {seconds:g} s.")
        self._scope.stop(reason, last)
        raise reason.copy()

    @on_line
    async def fail(self, error: Exception | str) -> NoReturn:
        """Stops the handler, and fails the task even if the asker has set `retry`."""
        reason = FlowbusError("TASK_LOST", f"The handler has failed the task: {error}")
        cause = error if isinstance(error, Exception) else Exception(error)
        self._scope.fail(cause, reason)
        raise reason.copy()


def _tries_of(retry: bool | int, backoff: float, timeout: float | None) -> Tries:
    tries = (_TRIES if retry else 1) if isinstance(retry, bool) else check.whole("retry", retry, 1, 65_535)
    limit = None if timeout is None else check.seconds("timeout", timeout, 0.001, 86_400)
    return Tries(tries, check.seconds("backoff", backoff, 0, 3600), limit)


def _no_task(what: str) -> FlowbusError:
    return FlowbusError("UNKNOWN_TASK", f"A plain job has no {what}. Send it with bus.task().")


def _not_durable(what: str) -> FlowbusError:
    return FlowbusError("BAD_OPTION", f"{what} needs a durable handler. Pass durable=True to work().")


class BlockingTask(Blocking[Task[Data]]):
    """`flowbus.Task` with methods that block. A plain `def` handler gets this form."""

    id: str
    address: str | None
    sender: str
    owner: str
    attempt: int
    conversation: str | None
    labels: dict[str, str]
    tenant: str | None
    headers: dict[str, str]
    idempotency_key: str
    stopped: bool
    suspended: bool
    encrypted: bool
    payload: bytes
    data: Data

    progress = blocking(Task.progress)
    write = blocking(Task.write)
    ask = blocking(Task.ask)
    promise = blocking(Task.promise)
    share = blocking(Task.share)
    unshare = blocking(Task.unshare)
    notes = blocking(Task.notes)
    turns = blocking(Task.turns)
    sleep = blocking(Task.sleep)
    now = blocking(Task.now)
    later = blocking(Task.later)
    fail = blocking(Task.fail)
    subtask = blocking_as(BlockingTaskHandle, Task.subtask)
    on_cancel = blocking(Task.on_cancel)
    add_usage = blocking(Task.add_usage)
    check_budget = blocking(Task.check_budget)

    def state(self, name: str, *, plain: bool = False) -> BlockingState:
        """See `flowbus.Task.state`."""
        return BlockingState(self._inner.state(name, plain=plain))

    def quota(self, quota: Quota, *, tokens: float = 0) -> QuotaTicket:
        """See `flowbus.Task.quota`. Use it in `with`."""
        return self._inner.quota(quota, tokens=tokens)

    def http_client(
        self,
        httpx: ModuleType,
        /,
        *,
        name: str | None = None,
        quota: Quota | None = None,
        by_position: bool = False,
        keep_prompts: bool = False,
        sync: bool = True,
        **options: Any,
    ) -> Any:
        """See `flowbus.Task.http_client`. Here the default is a blocking `httpx.Client`."""
        return self._inner.http_client(
            httpx,
            name=name,
            quota=quota,
            by_position=by_position,
            keep_prompts=keep_prompts,
            sync=sync,
            **options,
        )

    def step(
        self,
        name: str,
        function: Callable[..., R],
        /,
        *args: Any,
        retry: bool | int = False,
        backoff: float = 1,
        timeout: float | None = None,
    ) -> R:
        """See `flowbus.Task.step`. `function` runs in the caller's thread, or with `timeout` in its own."""
        run = self._inner._new_run(name, function, _tries_of(retry, backoff, timeout))
        result: R = run_blocking_step(run, function, args)
        return result

    def tool(
        self,
        name: str,
        input: object,
        function: Callable[..., R],
        /,
        *args: Any,
        id: str | None = None,
        retry: bool | int = False,
        backoff: float = 1,
        timeout: float | None = None,
    ) -> R:
        """See `flowbus.Task.tool`. `function` runs where that of `step` does."""
        run = self._inner._new_tool_run(name, input, function, id, _tries_of(retry, backoff, timeout))
        result: R = run_blocking_step(run, function, args)
        return result
