"""A task as its asker sees it. A handle reads from the broker only while somebody wants to know."""

from __future__ import annotations

import asyncio
import contextlib
import copy
import hashlib
import re
import secrets
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Container, Coroutine, Iterator
from dataclasses import dataclass
from typing import Any, Generic, Literal, TypeVar

from ..._connection.line import Event, Line
from ..._errors import FlowbusError
from ..._ground import checks as check
from ..._ground.content import Content, decode, encode
from ..._ground.encryption import event_context, full_kind, topic_context
from ..._ground.generics import Data
from ..._ground.names import generated_id
from ..._ground.schemas import Schema
from ..._ground.threads import Blocking, Handler, blocking, log, on_line, wait
from ..._payloads import is_large, receive
from ..base.task_calls import TaskCalls
from ..base.usage import Budget, CallUsage, TaskUsage, budget_field, parse
from . import sharing
from .following import Subscription, TextCursor

R = TypeVar("R")
TaskState = Literal["waiting", "working", "asking", "done", "failed", "cancelled"]
ENDS = ("done", "failed", "cancelled")
_FAILURES = ("failed", "interrupted", "retry")
# `result(timeout=0)` waits this long (s) for the broker's answer.
_PEEK_LIMIT = 10.0


@dataclass(frozen=True)
class TaskRecord:
    """What the broker knows of a task. See docs/task-record.md. Times count as `time.time()` does."""

    id: str
    address: str
    to: str
    asker: str
    state: TaskState
    worker: str | None
    attempts: int
    steps: int
    question: int | None
    conversation: str | None
    parent: str | None
    depth: int
    error: dict[str, str] | None
    created_at: float
    updated_at: float
    started_at: float | None
    ended_at: float | None
    deadline_at: float | None
    unread_notes: int | None = None
    """How many of its last notes the handler has not read."""
    suspended: dict[str, Any] | None = None
    """While a durable task waits without a worker: what it waits `for`, and `until` when at the latest."""
    labels: dict[str, str] | None = None
    """Its own and its parent's. None if it has none."""
    budget: Budget | None = None
    """Its own limits. It is empty if only those of a task above it apply, and None if none do."""
    usage: TaskUsage | None = None
    """None until there is something to count."""
    tenant: str | None = None
    tenant_concurrency: int | None = None
    replaced_by: str | None = None
    """The address of the task that has cancelled it with `replace`."""
    after: str | None = None
    """The id of the turn that it follows, if it was submitted with one."""
    sticky: dict[str, Any] | None = None
    """Its `host`, the seconds that it would `wait` for that, and `since` when it is there."""
    fork_of: dict[str, Any] | None = None
    """For a fork: the `address` of the task whose events it has got, the cut `before`, and its `states`."""
    copy_of: dict[str, Any] | None = None
    """For a finished subtask of a fork: the `address` and `endedAt` of the subtask that has done the work."""


def time_of_end(record: Event) -> int:
    """When the work of a finished task has ended (ms). 0 for an open one."""
    return int(record.get("copyOf", record)["endedAt"] or 0)


async def input_in(line: Line, page: Event) -> Content:
    """`page` answers a read with `input`."""
    if "input" not in page:
        raise FlowbusError(
            "PAYLOAD_GONE",
            f"The input of the task {page['task']['id']} is evicted or damaged. "
            "Raise archiveSize to keep more.",
        )
    context = topic_context(page["task"]["asker"], "_" + page["task"]["to"].replace(":", ".", 1))
    content = line.keys.decrypt(await receive(line, page["input"], timeout=None), context)
    if content._failure is not None:
        raise content._failure
    return content


def name_of_end(subtask: Event) -> str:
    """Names the end of a subtask in its parent's checkpoints. One that is run again ends a second time."""
    return f"{subtask.get('copyOf', subtask)['address'].partition('@')[0]} {time_of_end(subtask)}"


class Step(Content[Data]):
    """An event of a task, such as a progress, a text, a question, a note or the result."""

    def __init__(self, event: Event, content: Content) -> None:
        self._adopt(content)
        self.kind: str = event["kind"]
        self._n: int = event["n"]
        self._on_number: Callable[[], None] | None = None
        self.sender: str = event["from"]
        self.attempt: int = event["attempt"]
        self.at: float = event["at"] / 1000
        self.checkpoint: dict[str, Any] | None = event.get("checkpoint")
        """For the kind `checkpoint`: its `name`, and the `ms` that it took. Followers get no value."""
        self.usage = parse(CallUsage, event.get("usage"))
        """For the kind `usage`, and for a checkpoint that holds a model's answer."""
        self.gap: bool = event.get("gap", False)
        """For the kind `text`: some text before it is missing, as when the broker has evicted that."""
        self.anew: bool = event.get("anew", False)
        """For the kind `begin`: the same attempt goes on, and repeats its text without a failed try's."""
        self.origin: str | None = event.get("origin")
        """A fork has copied it from the task whose address has these digits. Its `usage` does not count."""

    @property
    def n(self) -> int:
        """Its number. Only stored events have one, so a loop that reads a text's `n` gets no more live text.

        Its text then comes in stored events, within a second.
        """
        if self._on_number is not None and self.kind == "text":
            self._on_number()
        return self._n

    def _for_loop(self, known: int, on_number: Callable[[], None]) -> Step:
        """A copy without the first `known` bytes."""
        step = copy.copy(self)
        step._on_number = on_number
        if known > 0:
            step._adopt(Content(self.encoding, self.payload[known:]))
            step.encrypted = self.encrypted
        return step

    def __getstate__(self) -> dict[str, Any]:
        return vars(self) | {"_on_number": None}

    def __repr__(self) -> str:
        return f"<{super().__repr__()} {self._n} {self.kind}>"


async def open_event(line: Line, address: str, event: Event) -> Step:
    """Any loop may call this. Only a large payload needs the line's. Raises CANNOT_DECRYPT."""
    content = await on_line(receive)(line, event, timeout=None) if is_large(event) else decode(event)
    if event["kind"] in _FAILURES and isinstance(failure := content.data, dict):
        texts = {
            name: line.keys.decrypt_error(failure[name]) for name in ("message", "stack") if failure.get(name)
        }
        return Step(event, Content("json", data=failure | texts))
    if "origin" in event:  # The encryption of a copy covers the address of the task that has made it.
        address = f"{event['origin']}@{address.partition('@')[2]}"
    content = line.keys.decrypt(content, event_context(event["from"], full_kind(event), address))
    if content._failure is not None:
        raise content._failure
    return Step(event, content)


class WorkerError(Exception):
    """The cause of TASK_FAILED. Its text is the worker's traceback."""


class Scope:
    """For whom a handle acts. This one is the agent itself. For a subtask, it is the parent's attempt."""

    def __init__(self, calls: TaskCalls) -> None:
        self.calls = calls
        self.parent: Event | None = None
        self.wait_fields: Event = {}
        """The further fields of the reads with which it waits."""
        self.priority: str | None = None
        """The default for its tasks. None leaves it to the connection."""
        self._children: dict[str, int] = {}
        self._earlier_children: set[str] = set()

    def new_id(self, mailbox: str, content: Content, kind: str = "subtask") -> str:
        """Each attempt of a parent makes the same ids, and so finds the children of the one before."""
        if self.parent is None:
            return generated_id()
        prefix = f"{mailbox} {content.encoding} ".encode()
        forms = self.calls.line.keys.digestibles(content.payload)
        return self.number(kind, [hashlib.sha256(prefix + form).hexdigest()[:24] for form in forms])

    def number(self, kind: str, stems: list[str]) -> str:
        """Tells apart the children with one target and payload. Each key of the bus gives a stem."""
        count = self._children[stems[0]] = self._children.get(stems[0], 0) + 1
        ids = [f"{stem}-{count}" for stem in stems]
        return next(filter(self._earlier_children.__contains__, ids), ids[0])

    def naming(self, *, is_chosen: bool) -> Event:
        """The fields by which the broker judges the id of a child, see shards/tasks/subtasks/child-ids.ts."""
        if self.parent is None:
            return {}
        if not is_chosen:
            return {"digest": None}
        return {"inStep": self.step_name} if self.step_name else {}

    @property
    def is_durable(self) -> bool:
        return False

    @property
    def step_name(self) -> str:
        """The step of a durable handler in which the caller runs, or an empty text."""
        return ""

    def known_ids(self) -> Container[str]:
        """The children that the earlier runs of a durable task have submitted."""
        return ()

    async def checked(self, key: str, schema: Schema, content: Content) -> Any:
        """See `Schema.check` and `CheckedValues.get`."""
        return schema.check(content)

    def made_link(self, secret: str) -> None:
        """Gets the secret of each new link."""

    def made(self, child: TaskHandle, *, listens: bool) -> None:
        """Gets each new handle."""

    async def hide_stop(self, child: TaskHandle) -> None:
        """Keeps the stop of a subtask from the handler of its parent."""

    def saw(self, record: Event) -> None:
        """Gets each record that one of its handles sees."""

    async def act(self, work: Coroutine[Any, Any, R]) -> R:
        """Runs a call."""
        return await work

    async def submit(
        self, kind: str, to: str, id: str, input: Content, work: Callable[[], Coroutine[Any, Any, Event]]
    ) -> Event:
        """Runs the call that submits a task. A handler's is of the kind subtask or clean-up."""
        return await self.change(work())

    async def change(self, work: Coroutine[Any, Any, R]) -> R:
        """Runs a call during which a durable task must not be suspended."""
        return await work

    async def wait_for(self, child: TaskHandle, work: Coroutine[Any, Any, R], *, is_end: bool) -> R:
        """Runs a wait for a task: for its end without a time limit, or else while `following` it."""
        return await work

    def waiting_for_room(self) -> contextlib.AbstractContextManager[None]:
        return contextlib.nullcontext()

    def following(self) -> contextlib.AbstractContextManager[object]:
        return contextlib.nullcontext()

    async def answer(self, child: TaskHandle, question: int, on_question: Callable[[], Awaitable[R]]) -> R:
        return await on_question()


class TaskHandle(Generic[Data]):
    """A task that this agent has asked for. All calls outlast a lost connection.

    `async for` gives all events from the first on. The last one is `done`, `failed` or `cancelled`.
    Text comes as it is written, in pieces of any length.
    """

    def __init__(
        self,
        scope: Scope,
        record: Event,
        on_question: Handler | None = None,
        *,
        is_listed: bool = False,
        schema: Schema | None = None,
    ) -> None:
        self.id: str = record["id"]
        self.address: str = record["address"]
        self._scope, self._line = scope, scope.calls.line
        self._record, self._schema = record, schema
        # A handle from a list keeps reading that task, also after its id is used again.
        self._pin = {"createdAt": record["createdAt"]} if is_listed else {}
        self._is_superseded = "superseded" in record
        scope.saw(record)
        self._on_question = on_question
        # The handle keeps the last event, because a record whose end was read is evicted first.
        self._last: Step | None = None
        # The question that a loop gave last, and whether it was still open.
        self._shown: tuple[int, bool] | None = None
        # The last question that the caller has read. It stays, so that a second answer cannot hit the next.
        self._last_read: int | None = None
        self._thrown: Exception | None = None
        self._lock = asyncio.Lock()
        self._listening: asyncio.Task[None] | None = None
        scope.made(self, listens=on_question is not None)
        self._listen()

    @property
    def state(self) -> TaskState:
        """The latest state that this handle has seen. `refresh` reads it anew."""
        return self.record.state

    @property
    def record(self) -> TaskRecord:
        """The latest record that this handle has seen."""
        seen = self._record
        fields: dict[str, Any] = {}
        for name in TaskRecord.__annotations__:
            value = seen.get(re.sub("_(.)", lambda match: match[1].upper(), name))
            fields[name] = value / 1000 if value and name.endswith("_at") else value
        if (suspended := fields["suspended"]) and suspended["until"]:
            fields["suspended"] = suspended | {"until": suspended["until"] / 1000}
        if original := fields["copy_of"]:
            fields["copy_of"] = original | {"endedAt": original["endedAt"] / 1000}
        if sticky := fields["sticky"]:
            fields["sticky"] = sticky | {name: sticky[name] / 1000 for name in ("wait", "since")}
        fields.update(budget=parse(Budget, fields["budget"]), usage=parse(TaskUsage, fields["usage"]))
        return TaskRecord(**fields)

    def __repr__(self) -> str:
        return f"<flowbus.TaskHandle {self.id} {self.state}>"

    @on_line
    async def result(self, *, timeout: float | None = None, allow_unread: bool = False) -> Step[Data]:
        """Returns what the worker has returned. Raises TASK_FAILED, TASK_CANCELLED or SCHEMA_MISMATCH.

        If the handler has left a note unread, it raises NOTES_UNREAD, unless it has `allow_unread`.
        After `timeout` seconds it raises TIMEOUT. Neither that nor a cancel of this call stops the task.
        With 0, it asks the broker once, and does not wait for the task.
        """
        if timeout is not None:
            check.seconds("timeout", timeout)
        try:
            last = await (self._peek() if timeout == 0 else self._result(timeout))
        except asyncio.TimeoutError:
            problem = f"The task {self.id} has not ended within {timeout} s. It goes on unless you cancel it."
            raise FlowbusError("TIMEOUT", problem) from None
        if last.kind == "failed":
            await self._scope.hide_stop(self)
            failure = last.json()
            cause = WorkerError("\n" + failure["stack"]) if failure.get("stack") else None
            raise FlowbusError(
                "TASK_FAILED", f"The task {self.id} has failed: {failure['message']}"
            ) from cause
        if last.kind == "cancelled" and (successor := self._record.get("replacedBy")):
            raise FlowbusError("TASK_CANCELLED", f"The task {self.id} was replaced by {successor}.")
        if last.kind == "cancelled":
            how = f"because on_question raised {self._thrown!r}" if self._thrown else f"by {last.sender}"
            raise FlowbusError("TASK_CANCELLED", f"The task {self.id} was cancelled {how}.") from self._thrown
        if (unread := self._record.get("unreadNotes")) and not allow_unread:
            raise FlowbusError(
                "NOTES_UNREAD",
                f"The task {self.id} is done, but its handler has not read the last {unread} of its notes. "
                "Get the result with result(allow_unread=True), and submit those notes as a new task.",
            )
        if self._schema is not None:
            last = copy.copy(last)  # A loop gets the event unchecked.
            last._checked = await self._checked(self._schema, last)
        return last

    async def _checked(self, schema: Schema, result: Step) -> Any:
        return await self._scope.checked(name_of_end(self._record), schema, result)

    @on_line
    async def input(self) -> Content:
        """Reads the payload that the task was submitted with. Raises PAYLOAD_GONE or CANNOT_DECRYPT."""
        return await self._scope.change(self._read_input())

    async def _read_input(self) -> Content:
        page = await self._scope.calls.call(
            self._read_of(0, None) | {"input": True, "history": True, "createdAt": self._record["createdAt"]}
        )
        return await input_in(self._line, page)

    async def __aiter__(self) -> AsyncIterator[Step]:
        pushes = Subscription(self._scope.calls, self._read_of(0, None))
        cursor, is_live = TextCursor(), True
        page: Event | None = None
        following = contextlib.ExitStack()
        self._line.loop.call_soon_threadsafe(lambda: following.enter_context(self._scope.following()))

        def on_number() -> None:
            nonlocal is_live
            if is_live:
                is_live = False
                self._line.loop.call_soon_threadsafe(pushes.need_stored_text)

        try:
            while page is None or not _is_complete(page):
                for push in await self._next(pushes):
                    is_piece = push["op"] == "piece"
                    page = page if is_piece else push
                    assert page is not None
                    for event in [_as_event(push, page)] if is_piece else push["steps"]:
                        last = self._last
                        is_kept = last is not None and last._n == event["n"] and not is_piece
                        step = last if last and is_kept else await open_event(self._line, self.address, event)
                        size = len(step.payload) if step.kind == "text" else 0
                        known = (
                            (cursor.piece(event, size) if is_live else size)
                            if is_piece
                            else cursor.event(event, size)
                        )
                        if known == size > 0 and (is_live or is_piece):
                            continue
                        if step.kind == "question":
                            self._shown = event["n"], self._record["question"] == event["n"]
                            self._last_read = event["n"]
                        elif step.kind in ("answer", "begin") and not step.anew:
                            self._shown = None
                        yield step._for_loop(known, on_number)
        finally:
            self._line.loop.call_soon_threadsafe(pushes.close)
            self._line.loop.call_soon_threadsafe(following.close)

    @on_line
    async def question(self) -> Step | None:
        """Reads the question that is open now, or returns None. `answer` then answers this question."""
        return await self._scope.change(self._read_question())

    async def _read_question(self) -> Step | None:
        expected = self._record["question"] or self._record["steps"] + 1
        while True:
            page = await self._scope.calls.call(self._read_of(expected - 1, "question"))
            self._see(page["task"])
            n = page["task"]["question"]
            if event := next((each for each in page["steps"] if each["n"] == n), None):
                self._last_read, self._shown = n, None
                return await open_event(self._line, self.address, event)
            if n in (None, expected):
                return None
            expected = n  # Answered questions have filled the page.

    @on_line
    async def answer(self, data: object, *, question: int | None = None) -> None:
        """Answers the event whose `n` is `question`, or else the last question that this handle has read.

        `async for`, `question` and `refresh` read questions.
        A handle that has read none answers only the task's first question.
        Raises NO_QUESTION if it is not open, and shows the one that is. But a loop may answer each question
        that it gets, because an asker that has restarted meets the old ones again. That has no effect.
        """
        content, is_open = encode(data), True
        if question is not None:
            check.whole("question", question, 1, 2**53 - 1)
        elif self._shown is not None:
            (question, is_open), self._shown = self._shown, None
        if is_open:
            await self._send("answer", content, question=question or self._last_read)

    @on_line
    async def send(self, data: object) -> None:
        """Stores a note for the worker, in order. Raises TASK_ENDED. `result` tells of unread notes."""
        await self._send("note", encode(data))

    @on_line
    async def cancel(self) -> None:
        """Cancels the task and its subtasks. A task that has ended stays as it is."""
        await self._send("cancelled")

    @on_line
    async def retry(
        self,
        *,
        fresh: bool = False,
        failed_steps: bool = False,
        elsewhere: bool = False,
        budget: Budget | None = None,
    ) -> None:
        """Runs a failed or cancelled task again. Raises TASK_NOT_FAILED.

        A durable task keeps its checkpoints and answers, unless it is `fresh`.
        `failed_steps` runs all failed steps again, even if the handler has caught their errors and acted.
        With `elsewhere`, any host may take a sticky task whose own host has no worker.
        `budget` replaces the limits that it names. What the task has used so far still counts.
        """
        await self._send(
            "retry",
            fresh=bool(fresh) or None,
            failedSteps=bool(failed_steps) or None,
            elsewhere=bool(elsewhere) or None,
            budget=budget_field(budget),
        )
        self._thrown = None
        self._listen()

    @on_line
    async def fork(self, *, before: int, id: str | None = None) -> TaskHandle[Data]:
        """Runs the task again from the event `before`, as a new task with the same input and options.

        The fork gets the checkpoints, answers, notes and finished subtasks before that event, and pays only
        for what follows. This task stays as it is. The same `id` and `before` find the same fork.
        Raises TASK_ID_TAKEN, TASK_CLEANED_UP or PAYLOAD_GONE.
        """
        check.whole("before", before, 1, 2**53 - 1)
        if self._scope.parent is not None:
            raise FlowbusError("BAD_OPTION", "A handler cannot fork its subtask. Submit another subtask.")
        self._check_not_superseded()
        op = {"op": "step", "task": self.address, "kind": "fork", "before": before}
        answer = await self._scope.calls.call(op | {"id": generated_id() if id is None else id})
        return TaskHandle(self._scope, answer["task"], self._on_question, schema=self._schema)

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
        task = sharing.target(self._record, self._scope.parent)
        return await self._scope.change(sharing.share(self._scope, task, answer, question, ttl, origin))

    @on_line
    async def unshare(self, link: str | None = None) -> None:
        """Withdraws one link of this task, or all."""
        task = sharing.target(self._record, self._scope.parent)
        await self._scope.change(sharing.unshare(self._scope.calls, task, link))

    @on_line
    async def refresh(self) -> TaskRecord:
        """Reads the record anew, and returns it."""
        await self._scope.act(self._read(self._record["steps"]))
        await self._scope.hide_stop(self)
        self._last_read = self._record["question"] or self._last_read
        return self.record

    @on_line
    async def _next(self, pushes: Subscription) -> list[Event]:
        async def take() -> list[Event]:
            some = await pushes.next()
            for page in some:
                if page["op"] == "read":
                    await self._take(page)
            return some

        return await self._scope.wait_for(self, take(), is_end=False)

    def _end(self) -> Step | None:
        return self._last if self._last and self._last._n == self._record["steps"] else None

    async def _result(self, timeout: float | None) -> Step:
        if (last := self._end()) is not None:
            return last
        if timeout is None:
            return await self._scope.wait_for(self, self._read_end(), is_end=True)
        with self._scope.following():
            return await asyncio.wait_for(self._scope.wait_for(self, self._read_end(), is_end=False), timeout)

    async def _peek(self) -> Step:
        if self._end() is None and self._line.connected:
            await asyncio.wait_for(self._scope.act(self._read(0)), _PEEK_LIMIT)
        if (last := self._end()) is None:
            raise asyncio.TimeoutError
        return last

    async def _read_end(self) -> Step:
        if self._listening is not None:
            await asyncio.wait([self._listening])
        last = self._end()
        while last is None:
            page = await self._take(await self._scope.calls.follow(self._read_of(0, "done"), lambda _: True))
            last = self._last if _is_complete(page) else None
        # A durable parent stores the value within its wait, or its branches could replay in another order.
        if self._schema is not None and self._scope.is_durable and last.kind == "done":
            with contextlib.suppress(FlowbusError):
                await self._checked(self._schema, last)
        return last

    def _read_of(self, after: int, only: str | None) -> Event:
        parent = self._scope.parent
        read = check.given(op="read", task=self.address, after=after, only=only and [only], parent=parent)
        return read | self._pin | self._scope.wait_fields

    async def _read(self, after: int) -> None:
        """Reads the record, and the last event if it lies behind `after`."""
        await self._take(await self._scope.calls.call(self._read_of(after, "done")))

    async def _take(self, page: Event) -> Event:
        self._see(page["task"])
        is_kept = self._last is not None and self._last._n == page["task"]["steps"]
        if page["steps"] and _is_complete(page) and not is_kept:
            self._last = await open_event(self._line, self.address, page["steps"][-1])
        return page

    async def _send(self, kind: str, content: Content | None = None, **fields: object) -> None:
        token, parent = secrets.token_hex(8), self._scope.parent
        op = check.given(op="step", task=self.address, kind=kind, token=token, parent=parent, **fields)
        async with self._lock:
            # An event goes to the newest task at the address, whose question may have the same number.
            if kind == "answer" and self._pin:
                newest = await self._scope.calls.call({"op": "read", "task": self.address, "only": ["done"]})
                self._is_superseded |= newest["task"]["createdAt"] != self._pin["createdAt"]
            self._check_not_superseded()
            self._see((await self._scope.change(self._scope.calls.call(op, content)))["task"])

    def _check_not_superseded(self) -> None:
        if self._is_superseded:
            raise FlowbusError("UNKNOWN_TASK", "The id of this task was used again, so it can only be read.")

    def _see(self, record: Event) -> None:
        # Answers may overtake each other.
        if record["steps"] >= self._record["steps"]:
            self._record = record
            self._scope.saw(record)

    def _listen(self) -> None:
        """`on_question` needs a read even if nobody waits for the result."""
        if self._listening is not None:
            self._listening.cancel()
        if self._on_question is not None and self._record["state"] not in ENDS:
            self._listening = self._line.spawn(self._await_questions(self._on_question))

    async def _await_questions(self, on_question: Handler) -> None:
        page: Event = {"after": 0, "task": self._record}
        asked, answering = 0, None

        def on_push(push: Event) -> bool:
            nonlocal asked, answering
            self._see(push["task"])
            for event in push["steps"]:
                if event["n"] == push["task"]["question"] and event["n"] > asked:
                    asked, answering = event["n"], self._line.spawn(self._reply(on_question, event))
            return True

        async def follow() -> Event:
            return await self._take(
                await self._scope.calls.follow(self._read_of(page["after"], "question"), on_push)
            )

        # If a read fails, the read of `result` fails too, and tells the user.
        with contextlib.suppress(FlowbusError):
            while not _is_complete(page):
                page = await self._scope.act(follow())
        if answering is not None:
            answering.cancel()

    async def _reply(self, on_question: Handler, question: Event) -> None:
        self._last_read = question["n"]
        try:
            step = await open_event(self._line, self.address, question)
            if (answer := await self._scope.answer(self, step.n, lambda: on_question(step))) is not None:
                await self.answer(answer, question=question["n"])
        except Exception as error:
            # Without an answer, the worker would wait for ever. ABORTED says that the asker is leaving.
            with contextlib.suppress(FlowbusError):
                if (
                    getattr(error, "code", "") != "ABORTED"
                    and (await self.refresh()).question == question["n"]
                ):
                    log.error("on_question failed, so the task %s is cancelled.", self.id, exc_info=error)
                    self._thrown = error
                    await self.cancel()


def _as_event(piece: Event, page: Event) -> Event:
    """A piece has no number, and takes that of the latest event."""
    record = page["task"]
    event = {"n": page["after"], "kind": "text", "from": record["worker"], "attempt": record["attempts"]}
    return piece | event | {"at": time.time() * 1000}


def _is_complete(page: Event) -> bool:
    return page["task"]["state"] in ENDS and page["after"] >= page["task"]["steps"]


class BlockingTaskHandle(Blocking[TaskHandle[Data]]):
    """`flowbus.TaskHandle` with methods that block. `for` gives its events."""

    id: str
    address: str
    state: TaskState
    record: TaskRecord

    input = blocking(TaskHandle.input)
    question = blocking(TaskHandle.question)
    answer = blocking(TaskHandle.answer)
    send = blocking(TaskHandle.send)
    cancel = blocking(TaskHandle.cancel)
    retry = blocking(TaskHandle.retry)
    share = blocking(TaskHandle.share)
    unshare = blocking(TaskHandle.unshare)
    refresh = blocking(TaskHandle.refresh)

    def result(self, *, timeout: float | None = None, allow_unread: bool = False) -> Step[Data]:
        """See `flowbus.TaskHandle.result`."""
        return wait(self._inner.result(timeout=timeout, allow_unread=allow_unread))

    def fork(self, *, before: int, id: str | None = None) -> BlockingTaskHandle[Data]:
        """See `flowbus.TaskHandle.fork`."""
        return BlockingTaskHandle(wait(self._inner.fork(before=before, id=id)))

    def __iter__(self) -> Iterator[Step]:
        steps = aiter(self._inner)

        async def following() -> Step | None:
            return await anext(steps, None)

        while (step := wait(following())) is not None:
            yield step
