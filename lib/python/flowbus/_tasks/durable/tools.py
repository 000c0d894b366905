"""Names the steps of `task.tool()`.

Providers omit or repeat the ids of tool calls, so a call is found again by its tool, its input and a count.
The id helps only where a deploy has changed the input, as a new default in a schema does.
"""

from __future__ import annotations

import dataclasses
import datetime
import decimal
import enum
import inspect
import json
import sys
import uuid
from collections.abc import Callable
from typing import Any

from ..._errors import FlowbusError
from ..._ground.checkpoint_names import TOOL_STEP
from ..._ground.content import Content, dumps
from ..._ground.threads import on_line
from ..._ground.trace import During
from .actions import A_TOOL, Action, digest_of, scope_of
from .durable import Durable
from .order import NEW
from .sketches import compare_inputs, sketch_of_input
from .step_run import StepRun, Tries

MOST_TOOL_NAME = 80
"""The rest of a step's name needs room too (bytes)."""


class Tools:
    def __init__(self, durable: Durable, *, may_be_inserted: bool = False) -> None:
        """With `may_be_inserted`, a new call may come before finished tools."""
        self.durable, self._may_be_inserted = durable, may_be_inserted
        # The names of stored steps, by their keys.
        self._names = {
            found[1]: found[0] for found in map(TOOL_STEP.fullmatch, durable.history.known) if found
        }

    async def find(self, tool: str, input: str, id: str | None) -> tuple[str, str]:
        """Returns the name of the call's step, and an idempotency key that is the same in every run."""
        durable, history, record = self.durable, self.durable.history, self.durable.attempt.record
        stems = self._stems_of(tool, input, durable.step_name)
        count = durable.count(stems[0])
        keys = [f"{stem}-{count}" for stem in stems]
        key = next(filter(self._names.__contains__, keys), keys[0])
        id_part = f" {digest_of(id)[:8]}" if id else ""
        # Earlier code may have named the step by the id of the call.
        name = self._names.get(key) or (id if id in history.checkpoints and id not in durable.names else None)
        if name is None and not self._may_be_inserted and (history.checkpoints or durable.guard.unmet):
            with durable.idleness.count("working"):
                name = await self._find_changed(tool, input, id_part)
        name = name or key + id_part
        # The next try of the enclosing step must find the call, perhaps under another id.
        if durable.steps:
            self._names[key] = name
        # `createdAt` tells apart two tasks with one id, and `fresh_at` lets a fresh retry repeat the call.
        unique = digest_of(f"{record['createdAt']} {history.fresh_at} {key}")
        return name, record["address"].partition("@")[0] + unique

    def _stems_of(self, tool: str, input: str, step: str) -> tuple[str, ...]:
        """A step may have been stored before the rotation of a key, so each key gives a stem."""
        forms = self.durable.attempt.calls.line.keys.digestibles(f"{step}\n{input}".encode())
        return tuple(f"{tool} {scope_of(step)}{digest_of(form)}" for form in forms)

    async def _find_changed(self, tool: str, input: str, id_part: str) -> str | None:
        """The name of the stored step that is this call with another input. None if the call is new."""
        durable, stored = self.durable, self.durable.history.checkpoints
        start = f"{tool} {scope_of(durable.step_name)}"

        def with_id() -> list[str]:
            names = (name for name in (stored if id_part else ()) if name not in durable.names)
            return [name for name in names if name.startswith(start) and name.endswith(id_part)]

        # By then, the other calls of this cycle have taken the steps that are theirs.
        await durable.attempt.act(
            durable.order.until_due(next((stored[name]["n"] for name in with_id()), NEW))
        )
        if len(names := with_id()) == 1:
            return names[0]

        def is_like(action: Action) -> bool:
            return (found := TOOL_STEP.fullmatch(action.key)) is not None and found["tool"] == tool

        async def compare(action: Action) -> str:
            if not is_like(action) or action.key not in stored:
                return ""
            result = await durable.history.content_of(stored[action.key])
            if (before := result.json().get("input") if result.encoding == "json" else None) is None:
                return ""
            return compare_inputs(before, sketch_of_input(json.loads(input)), "ran in another step")

        await durable.guard.before_effect(A_TOOL, f"the tool {tool}", compare, is_like)
        return None


class ToolRun(StepRun):
    """One call of `Task.tool`."""

    def __init__(self, tools: Tools, tool: str, input: object, id: str | None, tries: Tries) -> None:
        super().__init__(tools.durable, tool, tries)
        self._tools, self._input, self._id = tools, _text_of(tool, input), id
        self._tool, self._key = tool, ""

    @on_line
    async def begin(self) -> Content | None:
        self._durable.check_caller("task.tool()")
        self.name, self._key = await self._tools.find(self.name, self._input, self._id)
        self.scope.step = self.name
        return await super().begin()

    async def succeeded(self, value: Content, **fields: object) -> Content:
        """Stores a sketch of the input beside the result. Bytes have no room for one."""
        if value.encoding == "json":
            sketch = dumps(sketch_of_input(json.loads(self._input)))
            value = Content("json", b'%s,"input":%s}' % (value.payload[:-1], sketch))
        return await super().succeeded(value, **fields)

    def span(self) -> During:
        return self._durable.attempt.calls.line.tracing.tool(self._tool)

    def call(self, function: Callable[..., Any], args: tuple[Any, ...]) -> Any:
        try:
            signature = _signature_of(function)
            given = signature.bind_partial(*args).arguments
            needs_key = "key" not in given and signature.parameters["key"].default is inspect.Parameter.empty
        except (KeyError, TypeError, ValueError):  # Some built-in functions have no signature.
            needs_key = False
        return function(*args, key=self._key) if needs_key else function(*args)


def _signature_of(function: Callable[..., Any]) -> inspect.Signature:
    """Python 3.14 would evaluate the type hints, whose names may exist only under TYPE_CHECKING."""
    if sys.version_info >= (3, 14):
        from annotationlib import Format

        return inspect.signature(function, annotation_format=Format.STRING)
    return inspect.signature(function)


def _text_of(tool: str, input: object) -> str:
    """A deploy may reorder the fields of a schema, and with them those of the input."""
    try:
        return json.dumps(input, sort_keys=True, default=_plain)
    except (TypeError, ValueError, RecursionError) as cause:
        problem = f"The input of the tool {tool} is no JSON: {cause}."
        raise FlowbusError("BAD_OPTION", f"{problem} Pass the arguments that the LLM has given.") from None


def _plain(value: Any) -> object:
    if callable(getattr(value, "model_dump", None)):
        return value.model_dump(mode="json")
    if dataclasses.is_dataclass(value):
        return {each.name: getattr(value, each.name) for each in dataclasses.fields(value)}
    if isinstance(value, datetime.date | decimal.Decimal | uuid.UUID | enum.Enum):
        return str(value)
    raise TypeError(f"it has a {type(value).__name__}")
