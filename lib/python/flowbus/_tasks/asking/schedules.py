"""`Bus.schedule`, `Bus.schedules`, `Bus.unschedule` and their handle. See docs/guides/schedules.md."""

from __future__ import annotations

import secrets
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Literal

from ..._connection.line import Event
from ..._errors import FlowbusError
from ..._ground import checks as check
from ..._ground.content import Content
from ..._ground.generics import NO_DATA, Input
from ..._ground.schemas import Capability, Target, encode_input
from ..._ground.threads import Blocking, blocking, blocking_as, on_line
from ..._ground.trace import outgoing
from ..base.task_calls import PATIENCE
from ..base.usage import Budget
from .asking import Asker, look_up, read_pages, submit, task_fields
from .handles import BlockingTaskHandle, Scope, TaskHandle
from .replace import Replace

_YEAR = 366 * 86_400
_MOST_NAME = 64


@dataclass(frozen=True)
class ScheduleRun:
    """A due time, which has either made a `task` or was `skipped`."""

    due_at: float
    task: dict[str, Any] | None
    """Its `id`, `address` and `state`. The state is None once its record is gone."""
    skipped: Literal["overlap", "outage", "refused"] | None
    until: float | None
    """All due times up to this one were skipped for the same reason."""


class _Fields:
    name: str
    to: str
    owner: str
    tenant: str | None
    cron: str | None
    time_zone: str | None
    every: float | None
    overlap: bool
    paused: bool
    next_at: float | None
    """None while it is paused."""
    runs: list[ScheduleRun]
    """The last ten, newest first."""
    problem: str | None
    """Why the latest run was refused or is late."""


class Schedule(_Fields):
    """A schedule as of this handle's latest call. Times count as `time.time()` does."""

    def __init__(self, scope: Scope, record: Event) -> None:
        self._scope = scope
        self._adopt(record)

    def __repr__(self) -> str:
        return f"<flowbus.Schedule {self.name} {self.to}>"

    async def pause(self) -> None:
        """Starts no more runs until `resume`. An open run goes on."""
        await self._change("pause")

    async def resume(self) -> None:
        """Goes on with the next due time. Those of the pause are dropped."""
        await self._change("resume")

    async def remove(self) -> None:
        """Removes the schedule, if it still exists. An open run goes on."""
        await self._change("remove")

    @on_line
    async def run(self) -> TaskHandle:
        """Submits a run now, even if paused. Without `overlap`, raises SCHEDULE_BUSY while one is open."""
        # With the token, a repeat after a lost answer finds the same task.
        answer = await self._change("run", token=secrets.token_hex(12))
        return TaskHandle(self._scope, answer["task"])

    @on_line
    async def _change(self, action: str, **fields: str) -> Event:
        kind, _, target = self.to.partition(":")
        to = target if kind == "agent" else {"capability": target}
        answer = await _call(self._scope, action, self.name, {"to": to, **fields})
        if answer["schedule"] is not None:
            self._adopt(answer["schedule"])
        return answer

    def _adopt(self, record: Event) -> None:
        self.name, self.to, self.owner = record["name"], record["to"], record["owner"]
        self.tenant = record.get("tenant")
        self.cron, self.time_zone = record.get("cron"), record.get("timeZone")
        self.every, self.overlap = _seconds(record.get("every")), bool(record.get("overlap"))
        self.paused, self.next_at = record["paused"], _seconds(record["nextAt"])
        self.problem = record["problem"]
        self.runs = [
            ScheduleRun(run["dueAt"] / 1000, run.get("task"), run.get("skipped"), _seconds(run.get("until")))
            for run in record["runs"]
        ]


class BlockingSchedule(Blocking[Schedule], _Fields):
    """`flowbus.Schedule` with methods that block."""

    pause = blocking(Schedule.pause)
    resume = blocking(Schedule.resume)
    remove = blocking(Schedule.remove)
    run = blocking_as(BlockingTaskHandle, Schedule.run)


def _seconds(millis: int | None) -> float | None:
    return None if millis is None else millis / 1000


async def _call(scope: Scope, action: str, name: str, fields: Event, content: Content | None = None) -> Event:
    op = {"op": "schedule", "action": action, "name": check.text("name", name, _MOST_NAME), **fields}
    return await scope.calls.call(op, content, patience=PATIENCE)


@on_line
async def schedule(
    self: Asker,
    name: str,
    to: str | Capability[Input],
    data: Input = NO_DATA,
    *,
    cron: str | None = None,
    time_zone: str | None = None,
    every: float | None = None,
    overlap: bool = False,
    deadline: float | None = None,
    retry: bool | int = False,
    wait_for_worker: bool = False,
    conversation: str | None = None,
    labels: Mapping[str, str] | None = None,
    tenant: str | None = None,
    tenant_concurrency: int | None = None,
    budget: Budget | None = None,
    key: str | None = None,
    replace: bool | Replace = False,
    priority: check.Priority | None = None,
    delay: float | None = None,
    headers: Mapping[str, str] | None = None,
    traceparent: str | None = None,
) -> Schedule:
    """Has the broker submit a task at each due time. The other options are those of `task`, for each run.

    Args:
        name: The same agent, target and name replace a schedule. It keeps its pause and its runs.
        data: At most about 40 KiB.
        cron: A pattern such as "0 3 * * *" or "@daily".
        time_zone: For `cron`, a name such as "Europe/Berlin". Default: UTC.
        every: Seconds between two runs, in place of `cron`.
        overlap: Starts a run even while the previous one is open. By default, that run is skipped.
        traceparent: Has no default, because the runs outlast the trace of the running handler.
    """
    scope, content = self._scope, encode_input(to, data)
    if (cron is None) == (every is None):
        raise FlowbusError(
            "BAD_OPTION", 'Give exactly one of cron, such as "0 3 * * *", and every, in seconds.'
        )
    if every is not None and time_zone is not None:
        check.refuse("time_zone", "None with every", time_zone)
    fields = task_fields(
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
        priority=priority,
        headers=headers,
    )
    fields |= check.given(
        cron=None if cron is None else check.text("cron", cron, 256),
        timeZone=None if time_zone is None else check.text("time_zone", time_zone, _MOST_NAME),
        every=check.millis("every", every, _YEAR, 1),
        overlap=bool(overlap),
        traceparent=None if traceparent is None else outgoing(traceparent),
    )
    answer = await submit(to, lambda: _call(scope, "set", name, fields, content))
    return Schedule(scope, answer["schedule"])


@on_line
async def schedules(
    self: Asker, *, name: str | None = None, to: Target | None = None, tenant: str | None = None
) -> list[Schedule]:
    """The schedules of this agent or its owner, sorted by name. All filters must match."""
    scope = self._scope
    op = check.given(
        op="schedules",
        name=None if name is None else check.text("name", name, _MOST_NAME),
        tenant=None if tenant is None else check.text("tenant", tenant, 64),
        # The handles change only its own schedules.
        owner=scope.calls.line.owner or scope.calls.line.agent_id,
    )
    records = await look_up(to, lambda target: read_pages(scope.calls, op | target))
    return [Schedule(scope, record) for record in records]


@on_line
async def unschedule(self: Asker, name: str, to: Target) -> None:
    """Removes a schedule of this agent, if it exists. An open run goes on."""

    async def remove(target: Event) -> object:
        return (await _call(self._scope, "remove", name, target))["schedule"]

    await look_up(to, remove)
