"""`Bus.task`, which is also `Task.subtask`, `Bus.tasks` and `Bus.find_task`. Schedules use their parts."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping
from datetime import datetime
from types import EllipsisType
from typing import Any, Protocol, get_args

from ..._connection.line import Event
from ..._errors import FlowbusError
from ..._ground import checks as check
from ..._ground.generics import NO_DATA, Input, Result
from ..._ground.schemas import Capability, Target, check_input, checked_target, encode_input
from ..._ground.threads import R, on_line
from ..._ground.trace import address_of, outgoing
from ..base.task_calls import PATIENCE, TaskCalls
from ..base.usage import MOST_BUDGET_NAME, Budget, NamedBudget, budget_field, parse
from .handles import Scope, Step, TaskHandle, TaskState
from .replace import Replace, replace_field
from .same_input import check_same_input

starting: dict[str, asyncio.Task[None]] = {}
"""The workers of this process that the broker does not know yet, by mailbox. `work` needs no await."""
# An ask waits this long (s) for such a worker, which may have no connection.
_START_WAIT = 10.0
_DAY = 86_400
PAGE = 100


class Asker(Protocol):
    """A `Bus` or a `Task`."""

    @property
    def _scope(self) -> Scope: ...


def target_field(to: object) -> str | Event:
    target = checked_target(to)
    return target if isinstance(target, str) else {"capability": target.name}


async def look_up(to: Target | None, find: Callable[[Event], Awaitable[R]]) -> R:
    """Also takes a record's `to`, such as `capability:review`. An agent of that name is tried first."""
    kind, _, name = to.partition(":") if isinstance(to, str) else ("", "", "")
    if kind not in ("agent", "capability") or not name:
        return await find({} if to is None else {"to": target_field(to)})
    if check.is_name(str(to)) and (found := await find({"to": to})):
        return found
    return await find({"to": name if kind == "agent" else {"capability": name}})


def _text(option: str, value: object, most: int = 128) -> str | None:
    return None if value is None else check.text(option, value, most)


def _mailbox(to: Target) -> str:
    return f"agent:{to}" if isinstance(to, str) else f"capability:{to.name}"


def task_fields(to: Target, **options: Any) -> Event:
    """Checks the options that a task and a schedule share."""
    deadline, delay, retry = options["deadline"], options["delay"], options["retry"]
    limit = options.get("tenant_concurrency")
    op = check.given(
        to=target_field(to),
        deadline=check.millis("deadline", deadline, 30 * _DAY),
        delay=check.millis("delay", delay, 7 * _DAY, 0),
        waitForWorker=bool(options["wait_for_worker"]) or None,
        conversation=_text("conversation", options["conversation"]),
        labels=check.labels(options["labels"]),
        tenant=_text("tenant", options["tenant"], 64),
        tenantConcurrency=None if limit is None else check.whole("tenant_concurrency", limit, 1, 1_000_000),
        budget=budget_field(options["budget"]),
        key=_text("key", options["key"], 255),
        replace=replace_field(options.get("replace", False), options["key"]),
        priority=check.priority(options["priority"]),
        headers=options["headers"],
    )
    if retry is not False:
        op["retry"] = {} if retry is True else {"maxAttempts": check.whole("retry", retry, 1, 65_535)}
    if deadline is not None and deadline <= (delay or 0):
        check.refuse("deadline", "longer than delay, because both begin now", deadline)
    return op


async def submit(to: Target, call: Callable[[], Awaitable[Event]]) -> Event:
    """Makes a call that needs the mailbox of `to`, which a worker of this process may still be opening."""
    mailbox = _mailbox(to)
    if mailbox in starting:
        await asyncio.wait([starting[mailbox]], timeout=_START_WAIT)
    try:
        return await call()
    except FlowbusError as error:
        if error.code != "NO_MAILBOX":
            raise
        hint = f" A string names an agent. For a capability, pass flowbus.capability({to!r})."
        problem = f"Nobody has ever worked for {mailbox}.{hint if isinstance(to, str) else ''}"
        raise FlowbusError(error.code, problem) from None


@on_line
async def task(
    self: Asker,
    to: str | Capability[Input, Result],
    data: Input = NO_DATA,
    *,
    id: str | None = None,
    deadline: float | None = None,
    retry: bool | int = False,
    wait_for_worker: bool = False,
    conversation: str | None = None,
    after: str | EllipsisType | None = ...,
    labels: Mapping[str, str] | None = None,
    tenant: str | None = None,
    tenant_concurrency: int | None = None,
    budget: Budget | None = None,
    on_question: Callable[[Step], Any] | None = None,
    key: str | None = None,
    replace: bool | Replace = False,
    priority: check.Priority | None = None,
    delay: float | None = None,
    headers: Mapping[str, str] | None = None,
    traceparent: str | None = None,
) -> TaskHandle[Result]:
    """Asks an agent or a capability for a task, and returns when the broker has stored it.

    Args:
        id: The same asker, target and id find the same task, even a finished one. With other `data`
            they raise TASK_ID_TAKEN. A later run of a subtask's parent may bring other data.
            Default: a random id.
            A subtask's default comes from its target and data, so that a later attempt finds it again.
        deadline: The task fails unless it has ended within these seconds.
        retry: Runs the task again when its handler raises. A number is the most attempts, and True takes
            the mailbox's number.
        wait_for_worker: Lets the task wait for the first worker, where it would raise NO_MAILBOX.
        conversation: Names the conversation that the task belongs to.
        after: The id of the turn that this one follows, so that `turns` leaves out those in between.
            None starts the conversation over. Default: the newest turn.
        labels: Lists filter by them, and subtasks inherit them. At most 8. They are never encrypted.
        tenant: The user or customer that the task is for. An asker's tenants take turns in a
            capability's queue. Subtasks inherit it. It is never encrypted.
        tenant_concurrency: At most this many of the tenant's tasks run at a time in this capability. The
            others wait without a worker. The latest value holds, and subtasks inherit it.
        budget: Limits the tokens and subtasks of this task and all below it. A spent one fails the task.
            With a name, the tasks of one owner share its tokens.
        on_question: Gets each open question, and returns the answer. None leaves the question open.
            If it raises, the task is cancelled.
        key: A target runs the tasks of one key one at a time, and those of equal priority in order.
        replace: Cancels this agent's tasks with the same target, tenant and `key` that have not begun.
            With a `delay`, only the last of a burst runs.
        priority: A subtask's default is the priority of its parent.
        delay: No worker gets the task for these seconds.
        traceparent: The W3C trace context. Default: that of the call's span, or of the running handler.
    """
    scope, content = self._scope, encode_input(to, data, checks=False)
    line = scope.calls.line
    op = task_fields(
        to,
        deadline=deadline,
        delay=delay,
        retry=retry,
        wait_for_worker=wait_for_worker,
        conversation=conversation,
        labels=labels,
        tenant=tenant,
        tenant_concurrency=tenant_concurrency,
        budget=budget,
        key=key,
        replace=replace,
        priority=check.priority(priority) or scope.priority,
        headers=headers,
    )
    op |= check.given(op="task", id=_text("id", id), traceparent=outgoing(traceparent), parent=scope.parent)
    op |= scope.naming(is_chosen=id is not None)
    if after is not ...:
        if conversation is None or scope.parent is not None:
            check.refuse("after", "absent in a subtask, and in a task without a conversation", after)
        op["after"] = _text("after", after)
    handler = None if on_question is None else line.handler(on_question, "on_question")
    if id is None:
        op["id"] = scope.new_id(_mailbox(to), content)
    with line.tracing.sending("task" if scope.parent is None else "subtask", address_of(to), op, traceparent):
        if op["id"] not in scope.known_ids():  # What an earlier run has submitted stays accepted.
            check_input(to, data, content)
        answer = await submit(
            to,
            lambda: scope.submit(
                "subtask",
                _mailbox(to),
                op["id"],
                content,
                lambda: scope.calls.ask(op, content, scope.waiting_for_room),
            ),
        )
    # The broker compares plain inputs, but cannot read encrypted ones.
    if answer.get("duplicate") and id is not None and scope.parent is None and line.keys.encrypts:
        await check_same_input(TaskHandle(scope, answer["task"]), content)
    return TaskHandle(scope, answer["task"], handler, schema=None if isinstance(to, str) else to._result)


@on_line
async def tasks(
    self: Asker,
    *,
    state: TaskState | Iterable[TaskState] | None = None,
    id: str | None = None,
    to: Target | None = None,
    worker: str | None = None,
    conversation: str | None = None,
    labels: Mapping[str, str] | None = None,
    tenant: str | None = None,
    since: datetime | float | None = None,
    until: datetime | float | None = None,
    id_prefix: str | None = None,
    error: str | None = None,
    history: bool = False,
    limit: int | None = None,
) -> list[TaskHandle]:
    """The tasks that this agent or its owner has submitted, newest first and without subtasks.

    All filters must match.

    Args:
        since, until: The task was created at or after `since`, and before `until`.
        error: Words that must all occur in the message of the record's error, in any case.
        history: Includes tasks that ended more than taskAge ago. `since` and `until` do that too.
    """
    scope = self._scope
    states = None if state is None else check.texts("state", [state] if isinstance(state, str) else state)
    op = check.given(
        op="tasks",
        states=states and [check.one_of("state", each, get_args(TaskState)) for each in states],
        id=_text("id", id),
        worker=_text("worker", worker, 64),
        conversation=_text("conversation", conversation),
        labels=check.labels(labels),
        tenant=_text("tenant", tenant, 64),
        since=check.moment("since", since),
        until=check.moment("until", until),
        idPrefix=_text("id_prefix", id_prefix),
        error=_text("error", error),
        history=bool(history) or None,
        limit=None if limit is None else min(check.whole("limit", limit, 1, 2**31), PAGE),
    )
    records = await look_up(to, lambda target: read_pages(scope.calls, op | target, limit))
    return [TaskHandle(scope, record, is_listed=True) for record in records]


@on_line
async def find_task(self: Asker, to: str | Capability[Any, Result], id: str) -> TaskHandle[Result] | None:
    """The latest task with this target and id that this agent or its owner has submitted, or None.

    As in `task`, `to` is `flowbus.capability(name)`, or a string with the id of an agent.
    It also looks in the archive. The handle's result has the type that the capability declares.
    """
    found = await tasks(self, to=checked_target(to), id=check.text("id", id, 128), history=True, limit=1)
    schema = None if isinstance(to, str) else to._result
    return TaskHandle(self._scope, found[0]._record, is_listed=True, schema=schema) if found else None


async def read_pages(calls: TaskCalls, op: Event, limit: int | None = None) -> list[Event]:
    """The records of the operation `tasks` or `schedules`."""
    page = await read_page(calls, op)
    records: list[Event] = page[op["op"]]
    while page["cursor"] is not None and (limit is None or len(records) < limit):
        page = await read_page(calls, op | {"cursor": page["cursor"]})
        records += page[op["op"]]
    return records[:limit]


async def read_page(calls: TaskCalls, op: Event) -> Event:
    """Reads it again while a shard or a node is silent. Raises MAILBOX_UNAVAILABLE."""

    async def read(_: float) -> Event:
        page = await calls.call(op, patience=PATIENCE)
        if page["missing"]:
            problem = f"The list may lack {op['op']}, because {', '.join(page['missing'])} did not answer."
            raise FlowbusError("MAILBOX_UNAVAILABLE", f"{problem} Ask again.")
        return page

    return await calls.line.repeating(read, repeat=lambda error: error.code == "MAILBOX_UNAVAILABLE")


@on_line
async def budget(self: Asker, name: str) -> NamedBudget | None:
    """The limit and the use of a named budget of this agent or its owner. None if no task has named it."""
    op = {"op": "budget", "name": check.text("name", name, MOST_BUDGET_NAME)}
    return parse(NamedBudget, (await self._scope.calls.call(op, patience=PATIENCE))["budget"])
