"""`Bus.work`: claims a capability, and makes an attempt at each task of its mailbox."""

from __future__ import annotations

import asyncio
import dataclasses
import itertools
import json
import math
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Protocol, TypeVar, overload

from ..._connection.directory import Directory
from ..._connection.line import Event
from ..._errors import FlowbusError
from ..._ground import checks as check
from ..._ground.content import Content, dumps
from ..._ground.encryption import Keyring
from ..._ground.generics import Input, Result
from ..._ground.schemas import Capability, encode_result
from ..._ground.threads import Handler
from ..._ground.trace import traceparent
from ..._mailboxes import MAX_PREFETCH, Begins, Consumer, Consumers, Job
from ..asking.asking import starting
from ..attempts.attempt import Attempt, Workplace, failure_event
from ..attempts.slots import Slots
from ..base.task_calls import TaskCalls
from ..models.bypasses import watch_for_bypasses
from ..writing.pieces import PieceWindow
from .sticky import Sticky, sticky_options
from .task import BlockingTask, Task

F = TypeVar("F", bound=Callable[..., Any])
TypedHandler = Callable[[Task[Input]], Awaitable[Result]] | Callable[[BlockingTask[Input]], Result]

# A task that has waited between one and two ticks (s) for a slot goes back. Another worker may have one.
_TICK = 1.5
# The broker calls an agent stuck that holds a job without a sign of progress. A renewed lease is such a sign.
_TICKS_PER_RENEWAL = 2
# The notice of a loss gets lost with its shard. So an attempt also asks its home at every so many ticks.
_TICKS_PER_CHECK = 6
# A bus that drains looks this often (s) for ended tasks, and for children that have become ready.
_DRAIN_PAUSE = 0.05
# At the end of a program, its loop cancels the handlers before the bus closes. That takes less than this (s).
_LEAVING = 1.0
_PLAIN_TASK = "The task is not encrypted. Submit it with the worker's key, or pass allow_plain to work()."


class Workers:
    """All that a bus serves with `work`."""

    def __init__(
        self,
        calls: TaskCalls,
        consumers: Consumers,
        directory: Directory,
        on_failed: Callable[[FlowbusError], object],
    ) -> None:
        self.calls, self.consumers, self.directory, self.on_failed = calls, consumers, directory, on_failed
        self.is_draining = False
        self.by_name: dict[str, _Worker] = {}
        self._has_reported_hang = False
        calls.line.on_drain.append(self._drain)
        calls.line.on_connect.append(lambda: self._tell(Attempt.check))
        calls.line.on_end.append(lambda error: self._tell(lambda attempt: attempt.stop(error)))

    @property
    def attempts(self) -> list[Attempt]:
        return [attempt for worker in list(self.by_name.values()) for attempt in worker.attempts]

    def _tell(self, news: Callable[[Attempt], object]) -> None:
        for attempt in self.attempts:
            news(attempt)

    def report_hang(self) -> None:
        """Python cannot end a handler. So the broker must learn when only a restart would free a slot."""
        line = self.calls.line
        hangs = [hang for worker in list(self.by_name.values()) if (hang := worker.hang)]
        since, topic = min(hangs, default=(0, ""))
        if topic or self._has_reported_hang:
            ms = math.ceil((line.loop.time() - since) * 1000) if topic else 0
            if line.send({"op": "ping", "hung": {"topic": topic, "ms": ms}}):
                self._has_reported_hang = bool(topic)

    async def _drain(self) -> None:
        self.is_draining = True
        workers = list(self.by_name.values())
        for worker in workers:
            worker.stop()
        await asyncio.gather(*(worker.take_begun() for worker in workers))
        while self.attempts:
            for worker in workers:
                await worker.take_children()
            await asyncio.sleep(_DRAIN_PAUSE)


class HasWorkers(Protocol):
    @property
    def _workers(self) -> Workers: ...


@overload
def work(
    self: HasWorkers,
    capability: str | None = None,
    *,
    concurrency: int = 1,
    timeout: float | None = ...,
    durable: bool = False,
    suspend_after: float | None = None,
    sticky: Sticky = False,
    host_wait: float | None = None,
    allow_plain: bool = False,
    description: str | None = None,
    input: Mapping[str, Any] | type | None = None,
) -> Callable[[F], F]: ...


@overload
def work(
    self: HasWorkers,
    capability: Capability[Input, Result],
    *,
    concurrency: int = 1,
    timeout: float | None = ...,
    durable: bool = False,
    suspend_after: float | None = None,
    sticky: Sticky = False,
    host_wait: float | None = None,
    allow_plain: bool = False,
    description: str | None = None,
    input: Mapping[str, Any] | type | None = None,
) -> Callable[[TypedHandler[Input, Result]], Callable[..., Any]]: ...


def work(
    self: HasWorkers,
    capability: str | Capability | None = None,
    *,
    concurrency: int = 1,
    timeout: float | None = 3600.0,
    durable: bool = False,
    suspend_after: float | None = None,
    sticky: Sticky = False,
    host_wait: float | None = None,
    allow_plain: bool = False,
    description: str | None = None,
    input: Mapping[str, Any] | type | None = None,
) -> Callable[[Any], Any]:
    """A decorator that lets a function work on tasks, from now on. If the broker refuses, `serve` raises.

    An `async def` gets a `flowbus.Task`. A plain `def` runs in a thread, and gets a `flowbus.sync.Task`.
    A new `def` of the same name replaces the handler, so a notebook can run its cell again.

    Args:
        capability: The agent claims it. Without one, the function gets the tasks for the agent's id.
            If `flowbus.capability` has declared its input, a misfit fails the task without a retry.
        concurrency: How many handlers run at a time. Default 1.
        timeout: Seconds for each attempt, or None for no limit. For a durable handler they count from its
            last checkpoint. Waits for answers and subtasks do not count.
        durable: The handler can use `step` and `sleep`, keeps its answers, and leaves the worker while it
            only waits. After a crash or a suspension it runs again from its first line. So put all that is
            slow, random or has effects into steps.
        suspend_after: A durable task leaves its worker when it has only waited for these seconds. Default 5.
        sticky: A task that begins here resumes and retries only on the `host` of this bus. Later turns of its
            conversation run there too, and so do its subtasks on sticky workers. With "agent", the task and
            its conversation stay with this `agent_id`.
        host_wait: A task stops with HOST_GONE when its host has had no worker for these seconds. Default 600.
        allow_plain: A bus that encrypts also runs the tasks that are not encrypted. By default they fail.
        description: The directory shows what the agent does.
        input: The directory shows this JSON Schema, or that of a pydantic model. That checks nothing.
            Default: that of the declared input.
    """
    workers, line = self._workers, self._workers.calls.line
    if callable(capability):
        check.refuse(
            "The capability", 'a name, as in @bus.work("ocr"), or left out, as in @bus.work()', capability
        )
    declared = capability if isinstance(capability, Capability) else Capability("")
    capability = declared.name or capability
    name = "" if capability is None else check.text("The capability", capability, 64)
    if any(letter.isspace() for letter in name):
        check.refuse("The capability", "a name without white space", name)
    size = check.whole("concurrency", concurrency, 1, MAX_PREFETCH)
    seconds = float("inf") if timeout is None else check.seconds("timeout", timeout, 0.001)
    if callable(schema_of := getattr(input, "model_json_schema", None)):
        input = schema_of()
    elif input is None and declared._input is not None:
        input = declared._input.json_schema()
    if input is not None and not isinstance(input, Mapping):
        check.refuse("input", "a JSON Schema as a dict, or a model class of pydantic", input)
    if description is not None and not isinstance(description, str):
        check.refuse("description", "a string", description)
    offer = json.loads(dumps(check.given(description=description, input=input)))
    if durable:
        suspend_after = check.seconds(
            "suspend_after", 5 if suspend_after is None else suspend_after, 0, 24 * 86_400
        )
    elif suspend_after is not None:
        raise FlowbusError("BAD_OPTION", "suspend_after needs durable=True.")
    options = sticky_options(sticky, host_wait, name, line.host)

    def register(function: F) -> F:
        if workers.is_draining:
            raise FlowbusError("CLOSED", "The bus is draining, and takes no more work.")
        handler = line.handler(function)
        new = _Worker(workers, name, declared, handler, size, seconds, suspend_after)
        worker = workers.by_name.setdefault(name, new)
        if worker is new or worker.may_change_to(handler):
            worker.needs_key = line.keys.encrypts and allow_plain is not True
        if worker is new:
            worker.options = options
            line.soon(lambda: worker.start(offer))
        elif worker.may_change_to(handler) and worker.options != options:
            raise FlowbusError("BAD_OPTION", "To change sticky or host_wait, connect anew.")
        elif worker.may_change_to(handler):
            line.soon(lambda: worker.change(declared, handler, size, seconds, suspend_after, offer))
        else:
            problem = f"This bus works on {name or 'its own tasks'} already."
            raise FlowbusError("BAD_OPTION", f"{problem} Raise concurrency to run more tasks at a time.")
        return function

    return register


class _Worker:
    def __init__(
        self,
        owner: Workers,
        name: str,
        declared: Capability,
        handler: Handler,
        concurrency: int,
        timeout: float,
        suspend_after: float | None,
    ) -> None:
        self.attempts: set[Attempt] = set()
        self.needs_key = True
        self.options: Event = {}
        """Further fields of its subscribe."""
        self._owner, self._name, self._handler, self._line = owner, name, handler, owner.calls.line
        self._declared = declared
        slots, pieces = Slots(concurrency, self._fit), PieceWindow(owner.calls)
        self._place = Workplace(
            owner.calls,
            slots,
            pieces,
            timeout,
            self._handle,
            self.attempts.discard,
            self._is_leaving,
            suspend_after,
        )
        self._consumer: Consumer | None = None
        self._is_stopped = self._takes_begun = False
        self._has_changed_kind = False
        """The handler was redefined from plain to durable, or back. A begun job does not name its kind."""

    @property
    def hang(self) -> tuple[float, str] | None:
        """Since when stopped handlers hold all slots, and the topic of their tasks."""
        since = self._place.slots.hung_since
        return None if since is None else (since, self._topic)

    @property
    def _topic(self) -> str:
        return f"_capability.{self._name}" if self._name else f"_agent.{self._line.agent_id}"

    def may_change_to(self, handler: Handler) -> bool:
        return not self._is_stopped and handler.redefines(self._handler)

    def change(
        self,
        declared: Capability,
        handler: Handler,
        concurrency: int,
        timeout: float,
        suspend_after: float | None,
        offer: Event,
    ) -> None:
        """Running attempts end with the old handler."""
        if (suspend_after is None) != (self._place.suspend_after is None):
            self._has_changed_kind = True
            for attempt in list(self.attempts):
                if attempt.stage != "running":
                    attempt.give_back()
        self._declared, self._handler = declared, handler
        self._place = dataclasses.replace(self._place, timeout=timeout, suspend_after=suspend_after)
        self._place.slots.resize(concurrency)
        self._line.spawn(self._claim(offer))

    @property
    def _mailbox(self) -> str:
        return f"capability:{self._name}" if self._name else f"agent:{self._line.agent_id}"

    def start(self, offer: Event) -> None:
        mailbox = self._mailbox
        starting[mailbox] = joining = self._line.spawn(self._join(offer))
        joining.add_done_callback(lambda _: starting.get(mailbox) is joining and starting.pop(mailbox))

    async def _claim(self, offer: Event) -> None:
        claim, schema = self._owner.directory.claim, self._declared._input
        try:
            await claim(self._name, offer)
        except FlowbusError as error:
            # The directory limits the offers of an agent, and nobody has asked for this schema to be shown.
            is_too_large = error.code in ("BAD_CONTROL", "PAYLOAD_TOO_LARGE")
            if not is_too_large or schema is None or offer.get("input") != schema.json_schema():
                raise
            await claim(self._name, {name: value for name, value in offer.items() if name != "input"})

    async def _join(self, offer: Event) -> None:
        mailbox: Event = {"capability": self._name} if self._name else {"mailbox": True}
        try:
            # A start that meets a break of the connection waits for the next one.
            await self._line.repeating(lambda _: self._claim(offer), timeout=None)
            self._consumer = self._owner.consumers.consume(
                mailbox, self.options, self._wanted(), self._take, self._fail, for_tasks=True
            )
            self._fit()
            await self._consumer.ready()
        except FlowbusError as error:
            return self._fail(error)
        self._line.spawn(self._tick())

    def _fail(self, error: FlowbusError) -> None:
        if not self._is_stopped and self._line.ended is None:
            self.stop()
            problem = f"The work on {self._name or 'the own tasks'} has ended. {error.message}"
            self._owner.on_failed(FlowbusError(error.code, problem))

    def _wanted(self) -> int:
        return 0 if self._is_stopped else self._place.slots.wanted

    def _fit(self) -> None:
        if self._consumer is not None and self._line.ended is None:
            begins: Begins = "begins" if self._place.suspend_after is None else "beginsDurable"
            is_held_up = self._is_stopped or self._place.slots.is_lent or self._has_changed_kind
            self._consumer.want(self._wanted(), begins=None if is_held_up else begins)

    def _take(self, job: Job) -> None:
        is_begun = "run" in job.event
        if is_begun and self._has_changed_kind:
            job.release()
        elif self._wanted() > 0 or self._is_awaited(job) or (self._takes_begun and is_begun):
            self.attempts.add(Attempt(self._place, job))
        else:
            job.release()

    def _is_awaited(self, job: Job) -> bool:
        address = job.event.get("task", {}).get("address")
        return self._owner.is_draining and any(address in each.open_children for each in self._owner.attempts)

    def _is_leaving(self, attempt: Attempt) -> bool:
        """A parent that is not durable keeps the worker until this child has ended."""
        return self._is_stopped and not self._is_awaited(attempt.job)

    async def _handle(self, attempt: Attempt, content: Content) -> object:
        task, declared = Task(attempt, content), self._declared
        if self.needs_key and not task.encrypted:
            # Its asker could not read an encrypted error.
            raise _refuse(attempt, FlowbusError("FORBIDDEN", _PLAIN_TASK), Keyring(None))
        if self.needs_key:
            _ = task.payload  # Anybody can send bytes that only look encrypted. They raise CANNOT_DECRYPT.
        if declared._input is not None:
            try:
                task._checked = await attempt.checked("input", declared._input, content)
            except FlowbusError as error:
                if error.code == "SCHEMA_MISMATCH":
                    _refuse(attempt, error, self._line.keys)
                raise
        if attempt.durable is not None:
            attempt.durable.after_cycle = self._handler.after_cycle
        traceparent.set(task.traceparent)
        watch_for_bypasses(attempt)
        try:
            with self._line.tracing.working(self._topic, task):
                result = await self._handler(task if self._handler.is_async else BlockingTask(task))
        except FlowbusError as error:
            if error.code == "ABORTED":
                await asyncio.sleep(_LEAVING)
                if (loop := self._handler._loop) is not None and loop.is_closed():
                    self._fail(error)
                    attempt.give_back()
            raise
        return encode_result(declared._result, result) if declared._result and attempt.record else result

    async def _tick(self) -> None:
        queued: set[Attempt] = set()
        for ticks in itertools.count(1):
            await asyncio.sleep(_TICK)
            self._owner.report_hang()
            for attempt in list(self.attempts):
                attempt.tick()
                if ticks % _TICKS_PER_RENEWAL == 0 and attempt.ended is None:
                    attempt.job.renew()
                if attempt.stage == "queued" and attempt in queued and self._name:
                    attempt.give_back()
                elif ticks % _TICKS_PER_CHECK == 0:
                    attempt.check()
            queued = {attempt for attempt in self.attempts if attempt.stage == "queued"}

    def stop(self) -> None:
        self._is_stopped = True
        self._fit()
        for attempt in list(self.attempts):
            if attempt.stage == "queued" or (attempt.stage == "loading" and "run" not in attempt.job.event):
                attempt.give_back()
            elif attempt.durable is not None:
                attempt.durable.idleness.changed()

    async def take_begun(self) -> None:
        """Tasks that the broker has begun before it hears of the stop count as running."""
        if self._consumer is not None:
            self._takes_begun = True
            await self._consumer.told()
            self._takes_begun = False

    async def take_children(self) -> None:
        """The running tasks of a bus that drains may need children, and this may be their only worker."""
        for parent in self._owner.attempts:
            for child, mailbox in list(parent.open_children.items()):
                if mailbox == self._mailbox and len(self.attempts) < self._place.slots.wanted:
                    await parent.take_child(child)


def _refuse(attempt: Attempt, error: FlowbusError, keys: Keyring) -> FlowbusError:
    """Another worker may take the input, so the broker lets those try first."""
    attempt.stop(error, failure_event(error, keys) | {"final": True, "misfit": True})
    return error
