"""The part of an `Attempt` that a durable run uses. `Attempt` describes each member."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Coroutine
from typing import Any, Protocol

from ..._connection.line import Event
from ..._errors import FlowbusError
from ..._ground.content import Content
from ..._ground.threads import R
from ..asking.handles import Step
from ..base.task_calls import TaskCalls
from ..writing.event_writer import EventWriter


class Host(Protocol):
    calls: TaskCalls
    writer: EventWriter
    record: Event
    parent: Event | None
    broker_ahead: float
    ended: FlowbusError | None
    has_external_failure: bool

    async def act(self, work: Coroutine[Any, Any, R]) -> R: ...

    async def work(self, work: Coroutine[Any, Any, R]) -> R: ...

    async def change(self, work: Coroutine[Any, Any, R]) -> R: ...

    async def wait(self, work: Coroutine[Any, Any, R], is_over: Callable[[], bool]) -> R: ...

    async def store_checkpoint(self, event: Event, content: Content) -> Event: ...

    async def content_of(self, event: Event) -> Step: ...

    def stop(self, reason: FlowbusError, last: Event | None = None) -> None: ...

    def fail(self, error: Exception, reason: FlowbusError) -> None: ...


async def read_child(attempt: Host, address: str | None) -> Event | None:
    """The record of a subtask, unless it is gone."""
    op: Event = {"op": "read", "task": address, "after": 0, "only": [], "parent": attempt.parent}
    with contextlib.suppress(FlowbusError):
        return dict((await attempt.act(attempt.calls.call(op)))["task"])
    return None
