"""The turns of a conversation are its tasks, each with its input and its result. See docs/guides/chat.md."""

from __future__ import annotations

import asyncio
import base64
import itertools
import math
from collections import defaultdict
from dataclasses import dataclass
from types import EllipsisType
from typing import Any, Generic, TypeVar, cast

from . import _checks as check
from ._asking import PAGE, Asker, look_up, read_pages
from ._attempt import Attempt
from ._checkpoint_names import TURNS
from ._content import Content, dumps
from ._errors import FlowbusError
from ._handles import ENDS, Scope, TaskHandle, TaskState
from ._line import Event
from ._threads import on_line

H = TypeVar("H")
_MOST_TURNS = 1000
# A handler gets the newest turns that fit. If they outgrew a checkpoint, each later message would fail too.
_MOST_BYTES = 8 * 1024 * 1024


@dataclass(frozen=True)
class Turn:
    """The `data` of a task's input and result. It is unchecked, so a new schema breaks no old chat."""

    input: Any
    result: Any
    """None unless the task is done."""

    @property
    def state(self) -> TaskState:
        """The state of its task."""
        # As a field, it would change the prompts of open tasks that have the `repr` or `asdict` of a turn.
        state: TaskState = vars(self).get("_state", "done")
        return state


@dataclass(frozen=True)
class AskedTurn(Turn, Generic[H]):
    """A turn as its asker sees it."""

    task: H

    @property
    def state(self) -> TaskState:
        return cast(TaskHandle, self.task).state


@on_line
async def turns(
    self: Asker,
    to: check.Target,
    conversation: str,
    *,
    tenant: str | EllipsisType | None = ...,
    limit: int = 20,
) -> list[AskedTurn[TaskHandle]]:
    """The latest tasks of a conversation, oldest first, each with its input and its result.

    Args:
        tenant: Only the turns of this tenant, or with None those without one. It is required if the
            turns have one.
        limit: From 1 to 1,000.
    """
    filters = check.given(
        conversation=check.text("conversation", conversation, 128),
        tenant=None if tenant is None or tenant is ... else check.text("tenant", tenant, 64),
        history=True,
    )
    records = await look_up(
        to or check.target(to),
        lambda target: _latest(self._scope, filters | target, limit, without_tenant=tenant is None),
    )
    if tenant is ... and any(record.get("tenant") for record in records):
        problem = f"The conversation {conversation} has turns of a tenant, and another may use the same name."
        raise FlowbusError("BAD_OPTION", f"{problem} Pass the option tenant.")
    read = await _read_each(self._scope, records)
    return [AskedTurn(input.data, result and result.data, task) for task, input, result in read]


class EarlierTurns:
    """`Task.turns` of one attempt. The checkpoint has the form of lib/client/tasks/turns.ts."""

    def __init__(self, attempt: Attempt) -> None:
        self._attempt = attempt
        self._stored: dict[str, list[Any]] = {}
        self._reading: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)

    async def get(self, limit: int, all: bool) -> list[Turn]:
        """Each call gives new values, so a handler may change them."""
        check.whole("limit", limit, 1, _MOST_TURNS)
        if self._attempt.record.get("conversation") is None:
            return []
        name = f"{TURNS}{limit}{' all' if all else ''}"
        async with self._reading[name]:
            if name not in self._stored:
                self._stored[name] = await self._load(name, limit, all)
        return [_restored_turn(*turn) for turn in self._stored[name]]

    async def _load(self, name: str, limit: int, all: bool) -> list[Any]:
        attempt = self._attempt
        if attempt.durable is None:
            return await attempt.act(self._read(limit, all))
        attempt.durable.names.discard(name)  # An earlier call may have failed, or was cancelled.
        return await attempt.durable.step(name, lambda: attempt.act(self._read(limit, all)))

    async def _read(self, limit: int, all: bool) -> list[Any]:
        """The broker chooses the turns."""
        scope = Scope(self._attempt.calls.on_behalf({"turnOf": self._attempt.parent}))
        read = await _read_each(scope, await _latest(scope, {"states": list(ENDS)} if all else {}, limit))
        stored = [
            [_stored(input), result and _stored(result), *([task.state] if all else [])]
            for task, input, result in read
        ]
        sizes = itertools.accumulate(len(dumps(turn)) for turn in reversed(stored))
        return stored[sum(size > _MOST_BYTES for size in sizes) :]


async def _latest(scope: Scope, filters: Event, limit: int, *, without_tenant: bool = False) -> list[Event]:
    """Oldest first. Turns of one millisecond have begun in their order, if they share a key."""
    size = min(check.whole("limit", limit, 1, _MOST_TURNS) + 1, PAGE)
    op: Event = {"op": "tasks", **filters, "limit": size}
    records: list[Event] = []
    # A list does not order the tasks of one millisecond, so all those of the oldest turn are needed.
    while op.get("cursor", "") is not None and (
        len(records) < limit or records[-1]["createdAt"] == records[limit - 1]["createdAt"]
    ):
        page = await read_pages(scope.calls, op, size, of_turns=True)
        records += [each for each in page if not (without_tenant and each.get("tenant"))]
    return sorted(records, key=lambda each: (each["createdAt"], each["startedAt"] or math.inf))[-limit:]


async def _read_each(scope: Scope, records: list[Event]) -> list[tuple[TaskHandle, Content, Content | None]]:
    """Leaves out a task that has been deleted or has expired since the list."""

    async def read(task: TaskHandle) -> tuple[TaskHandle, Content, Content | None] | None:
        try:
            return task, await task.input(), await task.result() if task.state == "done" else None
        except FlowbusError as error:
            if error.code not in ("UNKNOWN_TASK", "PAYLOAD_GONE"):
                raise
            return None

    found = await asyncio.gather(*(read(TaskHandle(scope, record, is_listed=True)) for record in records))
    return [turn for turn in found if turn]


def _stored(content: Content) -> list[str]:
    is_binary = content.encoding == "bytes"
    return [content.encoding, base64.b64encode(content.payload).decode() if is_binary else content.text()]


def _restored_turn(input: list[str], result: list[str] | None, state: TaskState = "done") -> Turn:
    turn = Turn(_restored(*input), result and _restored(*result))
    if state != "done":
        vars(turn)["_state"] = state
    return turn


def _restored(encoding: str, text: str) -> Any:
    if encoding == "json":
        return Content("json", text.encode()).data
    return text if encoding == "text" else base64.b64decode(text)
