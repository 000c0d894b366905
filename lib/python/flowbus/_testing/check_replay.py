"""`testing.check_replay`: lists the open tasks of a capability, and makes a dry run of each."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from .. import sync
from .._bus import Bus
from .._connection.line import Event
from .._errors import FlowbusError
from .._ground import checks as check
from .._ground.schemas import Capability
from .._ground.threads import on_line, wait
from .._tasks.asking.asking import read_pages
from .._tasks.asking.handles import ENDS
from .._tasks.base.stops import is_stopped
from .._tasks.base.task_calls import PATIENCE
from .dry_run import DryRun, Outcome, Verdict, unreadable


@dataclass(frozen=True)
class ReplayProblem:
    """A task that the handler would not continue, or for which the check cannot tell."""

    id: str
    address: str
    verdict: Verdict
    """`stops` stands for REPLAY_DIVERGED, and `fails` for any other error."""
    reason: str


@dataclass(frozen=True)
class ReplayReport:
    """The result of `check_replay`."""

    checked: int
    """The number of tasks. Those that are not among the `problems` would continue."""
    problems: list[ReplayProblem]
    """Newest task first."""


@on_line
async def check_replay(
    bus: Bus | sync.Bus,
    capability: str | Capability[Any, Any],
    handler: Callable[..., Any],
    *,
    stopped: bool = False,
    timeout: float = 70,
    concurrency: int = 200,
) -> ReplayReport:
    """Replays the open tasks of a capability with a durable handler that is not deployed yet.

    It leases and writes nothing, and calls no step, tool or model. The handler's code outside steps runs, as
    in any replay. The bus needs the workers' encryption key, and a token with `admin: "read"` (FORBIDDEN).
    Raises NO_MAILBOX if the capability has never had a worker.

    Args:
        stopped: Also checks whether a retry would continue the tasks that have stopped already.
        timeout: A task without a verdict after these seconds is `unknown`. A stop may take a minute.
        concurrency: How many tasks are in memory at a time. A stop takes 2 s.
    """
    if not isinstance(bus, (Bus, sync.Bus)):
        check.refuse("The bus", "the result of connect()", bus)
    calls = bus._workers.calls
    declared = capability if isinstance(capability, Capability) else Capability(capability)
    function = calls.line.handler(handler)
    check.seconds("timeout", timeout, 0.001)
    room = asyncio.Semaphore(check.whole("concurrency", concurrency, 1, 10_000))
    op = {"op": "tasks", "to": {"capability": declared.name}, "limit": 100, "inspect": True}
    records = await read_pages(calls, op | {"states": ["waiting", "working", "asking"]})
    if stopped:
        failed = {"states": ["failed"], "error": "REPLAY_DIVERGED", "history": True}
        records += filter(is_stopped, await read_pages(calls, op | failed))
    records.sort(key=lambda record: -record["createdAt"])

    async def outcome_of(listed: Event) -> Outcome:
        async with room:
            read = {"op": "read", "task": listed["address"], "input": True, "inspect": True}
            try:
                page = await calls.call(read, patience=PATIENCE)
            except FlowbusError as error:
                return unreadable(error)
            if page["task"]["state"] in ENDS and not (is_stopped(listed) and is_stopped(page["task"])):
                return None
            if "input" not in page:
                return unreadable(FlowbusError("PAYLOAD_GONE", "Its input is evicted or damaged."))
            return await DryRun(calls, page, declared, function).outcome(timeout)

    outcomes = zip(records, await asyncio.gather(*map(outcome_of, records)), strict=True)
    problems = [ReplayProblem(each["id"], each["address"], *outcome) for each, outcome in outcomes if outcome]
    return ReplayReport(len(records), problems)


def check_replay_sync(
    bus: Bus | sync.Bus,
    capability: str | Capability[Any, Any],
    handler: Callable[..., Any],
    *,
    stopped: bool = False,
    timeout: float = 70,
    concurrency: int = 200,
) -> ReplayReport:
    """The blocking form of `check_replay`."""
    return wait(
        check_replay(bus, capability, handler, stopped=stopped, timeout=timeout, concurrency=concurrency)
    )
