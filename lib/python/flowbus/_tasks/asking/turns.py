"""The turns of a conversation are its tasks, each with its input and its result. See docs/guides/chat.md."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from types import EllipsisType
from typing import Any, Generic, Literal, NamedTuple, TypeVar, cast

from ..._connection.line import Event
from ..._errors import FlowbusError
from ..._ground import checks as check
from ..._ground.content import Content
from ..._ground.schemas import Target, checked_target
from ..._ground.threads import log, on_line
from .asking import PAGE, Asker, look_up, read_page
from .handles import Scope, TaskHandle, TaskState

H = TypeVar("H")
T = TypeVar("T")
Gap = Literal["deleted", "evicted", "expired", "limit"]
DEFAULT_LIMIT = 20
_MOST_TURNS = 1000
# All turns of a call are in memory at once.
_MOST_MIB = 256
_READ_AT_ONCE = 32
_REMEDY = "Lower the limit, or start the conversation over with after=None."


@dataclass(frozen=True)
class Turn:
    """The `data` of a task's input and result. It is unchecked, so a new schema breaks no old chat."""

    input: Any
    result: Any
    """None unless the task is done."""

    # As fields, these two would change the prompts of open tasks that have the `repr` or `asdict` of a turn.

    @property
    def id(self) -> str:
        """The id of its task, as the option `after` takes it."""
        id: str = vars(self).get("_id", "")
        return id

    @property
    def state(self) -> TaskState:
        """The state of its task."""
        state: TaskState = vars(self).get("_state", "done")
        return state


@dataclass(frozen=True)
class AskedTurn(Turn, Generic[H]):
    """A turn as its asker sees it."""

    task: H

    @property
    def id(self) -> str:
        return cast(TaskHandle, self.task).id

    @property
    def state(self) -> TaskState:
        return cast(TaskHandle, self.task).state


class Turns(list[T]):
    """A list of turns, oldest first."""

    gaps: tuple[Gap, ...]
    """Why turns are missing: `deleted`, `evicted`, `expired`, or the default `limit`. Empty if none are."""

    def __init__(self, turns: Iterable[T] = (), gaps: Iterable[Gap] = ()) -> None:
        super().__init__(turns)
        self.gaps = tuple(sorted(set(gaps)))


class ReadTurn(NamedTuple):
    record: Event
    task: TaskHandle
    input: Content
    result: Content | None


@on_line
async def turns(
    self: Asker,
    to: Target,
    conversation: str,
    *,
    tenant: str | EllipsisType | None = ...,
    limit: int | None = None,
) -> Turns[AskedTurn[TaskHandle]]:
    """The latest turns of a conversation, oldest first, each with its input and its result.

    Args:
        tenant: Only the turns of this tenant, or with None those without one. It is required if the
            turns have one.
        limit: From 1 to 1,000. Default: 20.
    """
    scope = self._scope
    check_limit(limit)
    filters = check.given(
        conversation=check.text("conversation", conversation, 128),
        tenant=None if tenant is None or tenant is ... else check.text("tenant", tenant, 64),
        history=True,
    )

    async def find(target: Event) -> Turns[Event]:
        tasks = (await latest(scope, filters | target, limit))[0] if tenant is ... else Turns()
        if any(record.get("tenant") for record in tasks):
            problem = (
                f"The conversation {conversation} has turns of a tenant, and another may use the same name."
            )
            raise FlowbusError("BAD_OPTION", f"{problem} Pass the option tenant.")
        return (await latest(scope, filters | target | {"turns": True}, limit))[0]

    read = await read_listed(scope, await look_up(to or checked_target(to), find))
    asked = (AskedTurn(input.data, result and result.data, task) for _, task, input, result in read)
    return Turns(asked, read.gaps)


def check_limit(limit: int | None) -> None:
    if limit is not None:
        check.whole("limit", limit, 1, _MOST_TURNS)


async def latest(
    scope: Scope, filters: Event, limit: int | None, is_meant: Callable[[Event], bool] = lambda _: True
) -> tuple[Turns[Event], Event]:
    """The latest `limit` records of a list, oldest first, and its first page."""
    if limit is None:  # If the default limit leaves some out, `gaps` says so.
        more, first = await latest(scope, filters, DEFAULT_LIMIT + 1, is_meant)
        is_cut = len(more) > DEFAULT_LIMIT
        return Turns(more[-DEFAULT_LIMIT:], (*more.gaps, "limit") if is_cut else more.gaps), first
    op: Event = {"op": "tasks", **filters, "limit": min(limit, PAGE)}
    page = first = await read_page(scope.calls, op)
    records = list(filter(is_meant, page["tasks"]))
    gaps = page.get("gaps", [])
    while page["cursor"] is not None and len(records) < limit:
        # A longer page would bring the gaps among older turns.
        most = min(limit - len(records), PAGE)
        page = await read_page(scope.calls, op | {"cursor": page["cursor"], "limit": most})
        records += filter(is_meant, page["tasks"])
        gaps += page.get("gaps", [])
    return Turns(reversed(records), gaps), first


async def read_listed(scope: Scope, records: Turns[Event]) -> Turns[ReadTurn]:
    """Like `read_each`, with the gaps. Nobody has chosen an eviction, so that is logged too."""
    if "evicted" in records.gaps:
        problem = "A full archive has evicted turns of a conversation, so turns() gives the others."
        log.warning("%s Raise archiveSize.", problem)
    found = await read_each(scope, records)
    return Turns(found, (*records.gaps, "deleted") if len(found) < len(records) else records.gaps)


async def read_each(scope: Scope, records: list[Event]) -> list[ReadTurn]:
    """A task that was deleted since the list is no turn. Raises PAYLOAD_GONE or PAYLOAD_TOO_LARGE."""
    found: list[ReadTurn] = []
    for at in range(0, len(records), _READ_AT_ONCE):
        reads = [_read(scope, record) for record in records[at : at + _READ_AT_ONCE]]
        found += filter(None, await asyncio.gather(*reads))
        size = sum(len(each.payload) for turn in found for each in (turn.input, turn.result) if each)
        if size > _MOST_MIB * 1024 * 1024:
            raise FlowbusError("PAYLOAD_TOO_LARGE", f"The turns have more than {_MOST_MIB} MiB. {_REMEDY}")
    return found


async def _read(scope: Scope, record: Event) -> ReadTurn | None:
    task = TaskHandle(scope, record, is_listed=True)
    try:
        return ReadTurn(
            record,
            task,
            await task.input(),
            await task.result(allow_unread=True) if task.state == "done" else None,
        )
    except FlowbusError as error:
        if error.code == "UNKNOWN_TASK":
            return None
        if error.code != "PAYLOAD_GONE":
            raise
        problem = f"The turn {task.id} cannot be read."
        raise FlowbusError(error.code, f"{problem} {_REMEDY} {error.message}") from None
