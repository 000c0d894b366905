"""In a rolling deploy, an input that does not fit this worker's schema may fit another's.

lib/client/tasks/misfits.ts has the same rules, and explains the numbers. Times are in milliseconds.
"""

from __future__ import annotations

import random
from typing import NoReturn

from ._attempt import Attempt
from ._directory import Agent, Directory
from ._errors import FlowbusError
from ._task import Task

_PAUSES = (53, 101, 211, 503, 1009, 2003)
_PATIENCE = 300_000
_SHORT_PATIENCE = 10_000

Refusal = tuple[str, float]
"""A worker and a time."""


async def refuse_input(task: Task, capability: str, misfit: FlowbusError, directory: Directory) -> NoReturn:
    """Leaves the task to another worker, or else fails it for good."""
    if task.address is not None:
        refusals = await _refusals_of(task._scope)
        workers = await directory.find({"capability": capability, "online": True})
        if (pause := pause_for(capability, refusals, workers)) is not None:
            await task.later(pause / 1000)
    await task.fail(misfit)


async def _refusals_of(attempt: Attempt) -> list[Refusal]:
    """Those since a handler last had the task, oldest first. The last is this attempt's."""
    op = {"op": "read", **(attempt.parent or {}), "only": ["later", "interrupted", "suspended", "retry"]}
    record, after = attempt.record, 1
    refusals: list[Refusal] = []
    while after < record["steps"]:
        page = await attempt.act(attempt.calls.call(op | {"after": after}))
        for step in page["steps"]:
            if step["kind"] == "later" and step["data"]["ms"] in _PAUSES:
                refusals.append((step["from"], step["at"]))
            elif (step["kind"], step["from"]) != ("later", "flowbus"):  # That task was given back unseen.
                refusals = []
        after = page["after"]
    return [*refusals, (record["worker"], record["updatedAt"])]


def pause_for(capability: str, refusals: list[Refusal], workers: list[Agent]) -> int | None:
    """How long to put the task off, or None to fail it."""
    (own, now), latest = refusals[-1], dict(refusals)
    schemas = {each.agent_id: each.offers.get(capability, {}).get("input") for each in workers}
    # A worker that has connected since its refusal may have new code.
    refused = [
        schemas.pop(each.agent_id, None)
        for each in workers
        if each.agent_id == own or latest.get(each.agent_id, -1) + 1 > each.since * 1000
    ]
    patience = [_SHORT_PATIENCE if schema in refused else _PATIENCE for schema in schemas.values()]
    pause = random.choice(_PAUSES[: len(refusals)][-3:])
    return pause if any(now - refusals[0][1] < each for each in patience) else None
