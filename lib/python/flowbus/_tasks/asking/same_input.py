"""Says whether a task is submitted again with its own input. lib/wire/content.ts has the same rule."""

from __future__ import annotations

import json

from ..._errors import FlowbusError
from ..._ground.content import Content
from .handles import TaskHandle


async def check_same_input(task: TaskHandle, again: Content) -> None:
    """Raises TASK_ID_TAKEN. Languages write JSON in different ways, so it is compared by value."""
    try:
        first = await task.input()
    except FlowbusError as error:
        if error.code == "PAYLOAD_GONE":  # The broker accepts a plain input in this case too.
            return
        raise
    if first.payload == again.payload:
        return
    if "json" in (first.encoding, again.encoding) and _value_of(first) == _value_of(again):
        return
    refusal = FlowbusError(
        "TASK_ID_TAKEN",
        f"The task {task.id} exists with another input. Its address is {task.address}. "
        "Submit new work under a new id, or read the first task with find_task().",
    )
    refusal.details = {"address": task.address}
    raise refusal


def _value_of(content: Content) -> object:
    """Numbers are wrapped, because True equals 1. What is no JSON equals nothing."""
    if content.encoding == "text":
        return content.text()
    try:
        return json.loads(content.payload, parse_int=lambda n: (int(n),), parse_float=lambda n: (float(n),))
    except (ValueError, RecursionError):
        return object()
