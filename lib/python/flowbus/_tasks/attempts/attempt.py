"""One attempt at a task: it waits for a slot, begins, runs the handler, and sends the last event.

A plain job takes the same way, and ends with an ack or a nack. All of it runs on the line's loop.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import os
import secrets
import time
import traceback
from collections import ChainMap
from collections.abc import Awaitable, Callable, Container, Coroutine, Iterator
from dataclasses import dataclass
from typing import Any, Literal

from ... import _errors
from ..._connection.line import Event
from ..._errors import FlowbusError, describe
from ..._ground.checkpoint_names import ON_CANCEL
from ..._ground.content import Content, encode
from ..._ground.encryption import Keyring, topic_context
from ..._ground.schemas import Schema
from ..._ground.secrets import masked
from ..._ground.threads import R, log, shielded
from ..._mailboxes import Job, clipped
from ..._payloads import receive
from ..asking.handles import ENDS, Scope, Step, TaskHandle, open_event
from ..base.stops import STOP_PREFIX, is_stopped, stop_above
from ..base.task_calls import LONGEST_READ, TaskCalls
from ..durable.checked_values import CheckedValues
from ..durable.checkpoints import is_unstorable
from ..durable.children import Submit
from ..durable.durable import Durable
from ..durable.history import BUS
from ..durable.idleness import Wait
from ..durable.scopes import is_in_handler
from ..writing.event_writer import EventWriter
from ..writing.pieces import PieceWindow
from .slots import Slots
from .tenant_place import TenantPlace

# A handler that was stopped has this long (s) to clean up. Then the worker no longer waits for it.
_GRACE = 2.0
# A smaller difference between two clocks (s) may be just the time that the broker took to store an event.
_CLOCK_SLACK = 1.0
# A job that the broker has begun may have waited this long (s) for the disk and the copy.
_MAX_SAFE_WAIT = 8.0
_LOSSES = ("TASK_LOST", "UNKNOWN_TASK", "CLOSED")
_PACKAGE = os.path.dirname(_errors.__file__) + os.sep


@dataclass(frozen=True)
class Workplace:
    """The parts that all attempts of one worker share."""

    calls: TaskCalls
    slots: Slots
    pieces: PieceWindow
    timeout: float
    handle: Callable[[Attempt, Content], Awaitable[object]]
    left: Callable[[Attempt], object]
    is_leaving: Callable[[Attempt], bool]
    """Whether the worker wants to be rid of a durable task."""
    suspend_after: float | None
    """None unless the handler is durable."""


class Attempt(Scope):
    def __init__(self, place: Workplace, job: Job) -> None:
        super().__init__(place.calls)
        self.job = job
        self.record: Event = job.event.get("task", {})
        """It is empty for a plain job."""
        run = job.event.get("run") or secrets.token_hex(12)
        self.parent = {"task": self.record["address"], "run": run} if self.record else None
        self.priority = job.event.get("priority")
        self.last_note: int | None = None
        """The number of the last note that the handler has got. None until it asks for notes."""
        self.is_encrypted = False
        """Whether the payload came encrypted."""
        self.open_children: dict[str, str] = {}
        """The mailbox of each child that may be open, by its address."""
        self.writer = EventWriter(
            place.calls, place.pieces, self.parent or {}, self._refused, self.waiting_for_room
        )
        self.ended: FlowbusError | None = None
        """Why the handler may no longer act for the task."""
        self.has_external_failure = False
        """A budget or a model has failed the handler, so its stored answers are not to blame."""
        self.has_checked_budget = False
        """The handler has called `check_budget()`, and so counts its calls of LLMs itself."""
        self._is_stopping = False
        """A subtask has stopped. Only the running steps go on, until the task stops too."""
        self.on_end: Callable[[Event | None], Coroutine[Any, Any, None]] | None = None
        """Gets the last event, which waits for it."""
        self._ending: asyncio.Task[None] | None = None
        self.stage: Literal["loading", "queued", "beginning", "running", "ended"] = "loading"
        self._place, self._line, self._delivery = place, place.calls.line, job.event
        self._came_at = self._line.loop.time()
        self.broker_ahead = 0.0
        """How far (s) the broker's clock is ahead of this one. A task's stored times are the broker's."""
        self._acts: set[asyncio.Task[Any]] = set()
        self._waits = 0
        self._pauses = 0
        self._time_left = place.timeout
        self._clock: asyncio.TimerHandle | None = None
        self._deadline: asyncio.TimerHandle | None = None
        self._checking: asyncio.Task[None] | None = None
        self.durable: Durable | None = None
        self._checked_values: CheckedValues | None = None
        if place.suspend_after is not None and self.record:
            self.durable = Durable(self, place.suspend_after, lambda: place.is_leaving(self))
        self.is_limited = "tenantConcurrency" in self.record
        self._tenant_place: TenantPlace | None = None
        if self.is_limited:
            self.wait_fields = {"knowsPlace": True}
            if self.durable is not None:
                self._tenant_place = TenantPlace(self._line, self._change_place, self._begins_no_step)
        self._life = self._line.spawn(self._live())
        job.on_lost, job.on_again = self._on_lost, self._on_again

    def _on_again(self) -> None:
        self.writer.store_text()
        if self._tenant_place is not None:
            self._tenant_place.repeat()

    async def _change_place(self, change: str) -> bool:
        op = {"op": "read", **(self.parent or {}), "only": [], "place": change}
        try:
            return bool((await self.act(self.calls.call(op)))["after"])
        except FlowbusError as error:
            self.stop(error)
            raise

    def _begins_no_step(self) -> bool:
        return self.durable is not None and self._place.is_leaving(self) and not self.durable.running

    async def _live(self) -> None:
        try:
            content = await self._begin()
        except FlowbusError as error:
            if self.stage == "loading" and error.code not in _LOSSES:
                self.job.nack(str(error))  # After a release, a damaged payload would come again at once.
            self._refused(error)
            return self.give_back()
        result, thrown = None, None
        last: Event
        try:
            if self.durable is not None:
                is_in_handler.set(True)
                await self.act(self.durable.load())
            elif self._line.keys.is_rotating and self.record.get("steps", 0) > 1:
                await self._load_child_ids()
            value = await self._place.handle(self, content)
            last, result = {"kind": "done"}, encode(value) if self.record else None
            used = self.durable.last_note_used if self.durable else 0
            if self.last_note is not None or used:
                last["lastNote"] = max(self.last_note or 0, used)
        except Exception as error:
            last, thrown = failure_event(error, self._line.keys), error
            if is_unstorable(error):
                last |= {"final": True}
            if self.durable is not None:
                await self.durable.finish_steps()
        if self.ended is None:
            self._end(
                FlowbusError("TASK_LOST", "The handler has ended, so it cannot act for its task."), last
            )
            self._place.slots.leave(self)
            # A parent may hear of its cancel from a child first. That is no failure, and is not stored.
            if await self._settle(last, result) and thrown is not None:
                log.error("The handler of %s failed.", self, exc_info=thrown)
            self._place.left(self)

    async def _begin(self) -> Content:
        event = self.job.event
        content = await receive(self._line, event, timeout=None)
        content = self._line.keys.decrypt(content, topic_context(event["from"], event["topic"]))
        self.is_encrypted = content.encrypted
        self.stage = "queued"
        await self._place.slots.take(self)
        self.stage = "beginning"
        if self._is_begun:
            deadline = self.record["deadlineAt"]
            self._watch_deadline(deadline and deadline - self.record["startedAt"], self._came_at)
        elif self.record:
            # For an attempt that the broker has begun, this only asks whether it still runs.
            answer = await self.writer.send({"kind": "begin"} | ({"durable": True} if self.durable else {}))
            self.record = answer["task"]
            self._watch_deadline(answer.get("timeLeft"), self._line.loop.time())
        if self.durable is not None:
            self._compare_clocks()
        self.stage = "running"
        self._run_clock()
        if self.job.is_lost:
            self.check()
        return content

    @property
    def _is_begun(self) -> bool:
        """Whether the broker has begun the attempt with the job, and so lately that it must still run."""
        event = self._delivery
        if "run" not in event or event is not self.job.event or self.job.is_lost:
            return False
        # Only the wall clock shows a delay on the way. If it is ahead, that merely costs a round trip.
        age = max(time.time() - event["timestamp"] / 1e6, self._line.loop.time() - self._came_at)
        return bool(age < event["lease"] / 2000)

    def _compare_clocks(self) -> None:
        """If the age of the record explains its time, the clocks agree. Otherwise sleeps would end early."""
        age = self._line.loop.time() - self._came_at + (_MAX_SAFE_WAIT if "run" in self._delivery else 0)
        ahead = self.record["updatedAt"] / 1000 - time.time()
        if not -_CLOCK_SLACK - age <= ahead <= _CLOCK_SLACK:
            self.broker_ahead = ahead

    def _watch_deadline(self, left_ms: float | None, since: float) -> None:
        if left_ms is not None:
            passed = FlowbusError("TASK_LOST", "The deadline of the task has passed.")
            self._deadline = self._line.loop.call_at(since + left_ms / 1000, self.stop, passed)

    async def _settle(self, last: Event | None, result: Content | None = None) -> bool:
        """Sends the last event, if there is one, and lets go of the job. Returns whether it was taken."""
        job, is_taken = self.job, last is not None
        if last is not None and self._ending is not None:
            await asyncio.wait([self._ending])
        if last is not None and self.record:
            try:
                await self.writer.send(last, result)
            except FlowbusError as error:
                self._refused(error)
                if last["kind"] == "done" and error.code not in _LOSSES:
                    return await self._settle(failure_event(error, self._line.keys))
                is_taken = False
        elif last is not None and last["kind"] == "done":
            job.ack()
        elif last is not None:
            failure = last.get("failure", {"message": "The handler has put the job off."})
            # A nack would cut an encrypted stack.
            stack = None if self._line.keys.encrypts else failure.get("stack")
            job.nack(failure["message"], stack, False if "final" in last else last.get("ms"))
        self.writer.close()
        # A delivery that came meanwhile may be meant for the next attempt. It comes again after a release.
        if is_taken and job.event is self._delivery:
            job.forget()
        else:
            job.release()
        return is_taken

    def stop(self, reason: FlowbusError, last: Event | None = None) -> None:
        """Ends the attempt before its handler has ended."""
        if self.ended is None:
            self._end(reason, last)
            if self._line.ended is None:
                self._line.spawn(self._wind_up(last))

    def fail(self, error: Exception, reason: FlowbusError) -> None:
        """Stops the handler, and fails the task even if the asker has set `retry`."""
        self.stop(reason, failure_event(error, self._line.keys) | {"final": True})

    def give_back(self) -> None:
        self.stop(FlowbusError("TASK_LOST", "The worker has given the task back."))

    def _end(self, reason: FlowbusError, last: Event | None) -> None:
        self.ended, self.stage = reason, "ended"
        if self.durable is not None:
            self.durable.stop()
        # The handler is cancelled first. So an `async def` gets CancelledError, and no error of its calls.
        for each in (self._life, *self._acts, self._clock, self._deadline, self._checking):
            if each is not None and each is not asyncio.current_task():
                each.cancel()
        if self.on_end is not None:  # It must also run when the line has ended.
            self._ending = self._line.loop.create_task(self.on_end(last))

    async def _wind_up(self, last: Event | None) -> None:
        slots = self._place.slots
        self._life.add_done_callback(lambda _: slots.leave(self))
        await self._settle(last)
        if self.record and ("key" in self.job.event or self.is_limited):
            self._line.spawn(self._say_stopped())
        await asyncio.wait([self._life], timeout=_GRACE)
        if not self._life.done():
            log.warning("The handler of %s was stopped, but runs on and keeps its slot. %s", self, self.ended)
            slots.mark_stuck(self)
        self._place.left(self)

    async def _say_stopped(self) -> None:
        """The broker keeps a stopped handler's key and place until it hears this, or for some seconds."""
        await asyncio.wait([self._life])
        with contextlib.suppress(FlowbusError):
            op = {"op": "read", **(self.parent or {}), "only": [], "stopped": True}
            await self.calls.call(op, patience=_GRACE)

    def _run_clock(self) -> None:
        if self.ended is None and self._time_left != math.inf:
            self._clock = self._line.loop.call_later(self._time_left, self._time_out)

    @contextlib.contextmanager
    def without_clock(self) -> Iterator[None]:
        """Stops the clock of the timeout during a wait for an answer or a child. Waits may overlap."""
        self._pauses += 1
        if self._pauses == 1 and self._clock is not None:
            self._time_left = self._clock.when() - self._line.loop.time()
            self._clock.cancel()
        try:
            yield
        finally:
            self._pauses -= 1
            if self._pauses == 0:
                self._run_clock()

    async def store_checkpoint(self, event: Event, content: Content) -> Event:
        """The timeout counts anew from its end. The wait, as in a failover, is not the handler's time."""
        with self.without_clock():
            answer = await self.writer.send(event, content)
            self._time_left = self._place.timeout
        return answer

    def _time_out(self) -> None:
        what = "neither ended nor stored a checkpoint" if self.durable else "not ended"
        problem = f"The handler has {what} within its timeout of {self._place.timeout:g} s."
        failure = {"cause": "timeout", "message": problem}
        self.stop(FlowbusError("TIMEOUT", problem), {"kind": "failed", "failure": failure})

    def _on_lost(self) -> None:
        if self.stage == "queued" or not self.record or self.job.owes_release:
            self.stop(FlowbusError("TASK_LOST", "The mailbox has taken the job away from this worker."))
        else:
            self.check()  # The notice may be about an earlier delivery.

    def check(self) -> None:
        """Asks the broker whether this attempt still has the task."""
        if self.stage == "running" and self.record:
            if self._checking is not None:
                self._checking.cancel()
            self._checking = self._line.spawn(self._check())

    async def _check(self) -> None:
        try:
            await self.calls.call({"op": "read", **(self.parent or {}), "after": 2**53 - 1, "only": ["done"]})
        except FlowbusError as error:
            self._refused(error)

    def _refused(self, error: FlowbusError) -> None:
        if error.code in _LOSSES:
            self.stop(error)
        elif self._line.ended is None:
            log.warning("The broker has refused a call for %s. %s", self, error)

    def saw(self, record: Event) -> None:
        if record["state"] in ENDS:
            self.open_children.pop(record["address"], None)
        elif self.parent is not None:
            self.open_children[record["address"]] = record["to"]
        if is_stopped(record) and self.record and self.ended is None and not self._is_stopping:
            self._is_stopping = self.has_external_failure = True
            self._line.spawn(self._stop_with(record))

    async def _stop_with(self, child: Event) -> None:
        """The handler ends as at a suspension, so that it undoes nothing. Running steps are stored first."""
        if self.durable is not None:
            await self.durable.finish_steps(skips_waiting=True)
        message = stop_above(child)
        last = {"kind": "failed", "failure": {"message": message}, "final": True}
        self.stop(FlowbusError("TASK_SUSPENDED", message), last)

    async def hide_stop(self, child: TaskHandle) -> None:
        if self._is_stopping and is_stopped(child._record):
            never = asyncio.Event().wait()
            await (self.durable.idleness.wait(Wait("worker"), never) if self.durable else self.act(never))

    async def take_child(self, child: str) -> None:
        """Asks the broker to deliver the child to this agent, if the child is ready."""
        try:
            op = {"op": "read", "task": child, "only": [], "take": True, "parent": self.parent}
            self.saw((await self.act(self.calls.call(op)))["task"])
        except FlowbusError:  # The parent or the child is gone, and the parent's own wait says so.
            self.open_children.pop(child, None)

    def tick(self) -> None:
        if self._waits == 0 and self.ended is None:
            self._place.slots.reclaim(self)
            if self._tenant_place is not None:
                self._tenant_place.want(True)

    async def act(self, work: Coroutine[Any, Any, R]) -> R:
        """Runs a call of the handler. When the attempt ends, the call raises the reason."""
        if self.ended is None:
            self._acts.add(running := self._line.loop.create_task(work))
            try:
                return await self.watch(running)
            except (FlowbusError, asyncio.CancelledError) as error:
                if isinstance(error, FlowbusError) and error.code in ("TASK_LOST", "CLOSED"):
                    self.stop(error)
                self.has_external_failure |= getattr(error, "code", "") == "BUDGET_SPENT"
                if self.ended is None:
                    raise
            finally:
                self._acts.discard(running)
        else:
            work.close()
        # The handler may be cancelled before it gets this error, and asyncio would then log it.
        if (call := asyncio.current_task()) is not None:
            call.add_done_callback(lambda _: call.cancelled() or call.exception())
        raise self.ended.copy()

    async def watch(self, work: Awaitable[R]) -> R:
        """Notes if the handler cancels its call, as a timer of its own does."""
        try:
            return await work
        except asyncio.CancelledError:
            if self.durable is not None:
                self.durable.races.has_cancelled = True
            raise

    async def work(self, work: Coroutine[Any, Any, R]) -> R:
        """Like `act`. A durable task is not suspended meanwhile."""
        if self.durable is None:
            return await self.act(work)
        with self.durable.idleness.count("working"):
            value = await self.act(work)
        self.durable.branches.note_result()
        return value

    async def change(self, work: Coroutine[Any, Any, R]) -> R:
        """Like `work`, for a call that a replay repeats."""
        with self.durable.fetching() if self.durable else contextlib.nullcontext():
            return await self.work(work)

    async def _load_child_ids(self) -> None:
        """An earlier attempt may have made the ids of its children with another key."""
        after = 0
        while after < self.record["steps"]:
            op = {"op": "read", **(self.parent or {}), "after": after, "only": ["child", "checkpoint"]}
            page = await self.act(self.calls.call(op))
            after = page["after"]
            for event in page["steps"]:
                if event["kind"] == "child" or (event["checkpoint"]["name"], event["from"]) == (
                    ON_CANCEL,
                    BUS,
                ):
                    self._earlier_children.add(event["data"]["id"])

    def number(self, kind: str, stems: list[str]) -> str:
        return self.durable.children.id_of(kind, stems) if self.durable else super().number(kind, stems)

    async def submit(self, kind: str, to: str, id: str, input: Content, work: Submit) -> Event:
        return await (
            self.durable.children.add(kind, to, id, input, work) if self.durable else self.act(work())
        )

    async def store(self, event: Event, content: Content | None = None) -> Event:
        """Sends an event of the handler."""

        async def send() -> Event:
            # An event that is given up halfway would lose the text before it.
            return await shielded(self.writer.send(event, content))

        return await self.work(send())

    async def read(self, kind: str, after: int, until: float) -> Event:
        """A page of the task's events of one kind. It waits for one until that time of the wall clock."""
        wait = min(max(until - time.time(), 0), LONGEST_READ)
        op = {**(self.parent or {}), **self.wait_fields, "after": after, "only": [kind]}
        return await self.calls.read(op, wait)

    async def content_of(self, event: Event) -> Step:
        return await self.change(open_event(self._line, self.record["address"], event))

    def known_ids(self) -> Container[str]:
        return ChainMap(*self.durable.history.children.values()) if self.durable else ()

    @property
    def is_durable(self) -> bool:
        return self.durable is not None

    @property
    def step_name(self) -> str:
        return self.durable.step_name if self.durable else ""

    async def checked(self, key: str, schema: Schema, content: Content) -> Any:
        if self.durable is None:
            return schema.check(content)
        self._checked_values = self._checked_values or CheckedValues(self.durable)
        return await self._checked_values.get(key, schema, content)

    def made_link(self, secret: str) -> None:
        if self.durable is not None:
            self.durable.link_secrets.add(secret.encode())

    def made(self, child: TaskHandle, *, listens: bool) -> None:
        if self.durable is not None:
            self.durable.children.note_handle(child, listens=listens)

    async def answer(self, child: TaskHandle, question: int, on_question: Callable[[], Awaitable[R]]) -> R:
        children = self.durable and self.durable.children
        return await (children.answer(child, question, on_question) if children else on_question())

    def following(self) -> contextlib.AbstractContextManager[object]:
        return self.durable.idleness.count("following") if self.durable else contextlib.nullcontext()

    async def wait_for(self, child: TaskHandle, work: Coroutine[Any, Any, R], *, is_end: bool) -> R:
        try:
            if self.durable is not None:
                await self.durable.children.before_wait(child)
        except BaseException:
            work.close()
            raise
        if self.durable is None or not is_end:
            value = await self.wait(work, lambda: child._record["state"] in ENDS)
            await self.hide_stop(child)
            return value
        return await self.durable.children.wait(child, work)

    async def wait(self, work: Coroutine[Any, Any, R], is_over: Callable[[], bool]) -> R:
        """Lends the slot during the wait. A parent follows a child's events without one, to their end."""
        tenant_place = self._tenant_place
        with self.without_clock():
            with self._without_slot():
                if tenant_place is not None:
                    tenant_place.want(False)
                value = await self.act(work)
                if tenant_place is not None and self._waits == 1 and is_over():
                    await self.act(tenant_place.take())
            if self._waits == 0 and is_over():
                await self.act(self._place.slots.take(self))
        return value

    async def offer_slot(self, after: float) -> None:
        """Lends the slot during a wait for a quota, until this is cancelled.

        The attempt then counts again at once, even beyond `concurrency`. If it waited for a slot with its
        ticket, it would block the quota for all workers.
        """
        slots = self._place.slots
        await asyncio.sleep(after)
        async with slots.for_quotas:
            try:
                with self._without_slot():
                    await asyncio.Future()
            finally:
                if self._waits == 0:
                    slots.reclaim(self)

    @contextlib.contextmanager
    def waiting_for_room(self) -> Iterator[None]:
        """Only the end of another task can make room at the broker, and that task may need the slot."""
        try:
            with self.without_clock(), self._without_slot():
                yield
        finally:
            self.tick()

    @contextlib.contextmanager
    def _without_slot(self) -> Iterator[None]:
        self._waits += 1
        if self._waits == 1 and self.ended is None:
            self._place.slots.lend(self)
        try:
            yield
        finally:
            self._waits -= 1

    def __str__(self) -> str:
        if not self.record:
            return f"the job {self.job.event['offset']}"
        # The id of a subtask is unique only below its parent, so an operator needs the address.
        address = f" ({self.record['address']})" if self.record["parent"] else ""
        return f"the task {self.record['id']}{address}"


def failure_event(error: Exception, keys: Keyring) -> Event:
    report = traceback.TracebackException.from_exception(error)
    while report.stack and report.stack[0].filename.startswith(_PACKAGE):
        del report.stack[0]
    message = masked(describe(error))
    # The broker keeps the start of a stack, but Python has the innermost call at the end.
    stack = "".join(part if len(part) < 500 else f"{part[:500]}…\n" for part in map(masked, report.format()))
    stack = clipped(stack[-1900:], 8000)
    if isinstance(error, FlowbusError) and error.code == "REPLAY_DIVERGED":
        # The broker must recognize a stop, so its code stays readable.
        message = STOP_PREFIX + keys.encrypt_message(masked(error.message.removeprefix(STOP_PREFIX)))
    elif keys.hides(error):
        message = keys.encrypt_message(message)
    stack = keys.encrypt_stack(stack)
    return {"kind": "failed", "failure": {"message": clipped(message, 1000), "stack": stack}}
