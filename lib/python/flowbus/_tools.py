"""Names the steps of `task.tool()`.

Providers omit or repeat the ids of tool calls, so a call is found again by its tool, its input and a count.
The id helps only where a deploy has changed the input, as a new default in a schema does.
"""

from __future__ import annotations

import dataclasses
import datetime
import decimal
import enum
import hashlib
import inspect
import json
import sys
import uuid
from collections import Counter
from collections.abc import Callable
from typing import Any

from ._checkpoint_names import TOOL_STEP
from ._content import Content
from ._durable import Durable
from ._errors import FlowbusError
from ._history import effect_of_tool
from ._line import Event
from ._order import NEW
from ._step_run import StepRun, Tries
from ._threads import on_line
from ._trace import During

MOST_TOOL_NAME = 80
"""The rest of a step's name needs room too (bytes)."""


class Tools:
    def __init__(self, durable: Durable) -> None:
        self.durable = durable
        # How many calls outside steps had each tool and input.
        self._counts: Counter[str] = Counter()
        # The names of stored steps, by their keys.
        self._names = {
            found[1]: found[0] for found in map(TOOL_STEP.fullmatch, durable.history.known) if found
        }
        self._finished_scopes = set(map(_scope_of, durable.history.skipped)) - {_scope_of("")}

    async def find(self, tool: str, input: str, id: str | None) -> tuple[str, str]:
        """Returns the name of the call's step, and an idempotency key that is the same in every run."""
        durable, history, record = self.durable, self.durable.history, self.durable.attempt.record
        scope = next(reversed(durable.steps), None)
        stems = self._stems_of(tool, input, scope.step or "" if scope else "")
        counts = scope.tools if scope else self._counts
        counts[stems[0]] += 1
        keys = [f"{stem}-{counts[stems[0]]}" for stem in stems]
        key = next(filter(self._names.__contains__, keys), keys[0])
        id_part = f" {_digest(id.encode())[:8]}" if id else ""
        # Earlier code may have named the step by the id of the call.
        name = self._names.get(key) or (id if id in history.checkpoints and id not in durable.names else None)
        if name is None and history.checkpoints:
            name = await durable.attempt.work(self._find_changed(tool, input, id_part))
        elif name in history.recoveries.failures and name not in history.skipped:
            await durable.attempt.work(self._check_redo(tool, history.recoveries.failures[name]))
        name = name or key + id_part
        # The next try of the enclosing step must find the call, perhaps under another id.
        if scope is not None:
            self._names[key] = name
        # `createdAt` tells apart two tasks with one id, and `fresh_at` lets a fresh retry repeat the call.
        unique = _digest(f"{record['createdAt']} {history.fresh_at} {key}".encode())
        return name, record["address"].partition("@")[0] + unique

    async def _check_redo(self, tool: str, failed_at: int) -> None:
        """Since a tool has failed, a later run may have finished it with the input from another answer."""
        run_of = self.durable.guard.run_of
        earlier = {n for n in self.durable.history.effects if run_of(n) <= run_of(failed_at)}
        await self.durable.repeats.check(effect_of_tool(tool), earlier)

    def _stems_of(self, tool: str, input: str, step: str) -> tuple[str, ...]:
        """A step may have been stored before the rotation of a key, so each key gives a stem."""
        forms = self.durable.attempt.calls.line.keys.digestibles(f"{step}\n{input}".encode())
        return tuple(f"{tool} {_scope_of(step)}{_digest(form)}" for form in forms)

    async def _find_changed(self, tool: str, input: str, id_part: str) -> str | None:
        """The name of the stored step that is this call with another input. None if the call is new."""
        durable, guard, history = self.durable, self.durable.guard, self.durable.history
        outer, stored = next(reversed(durable.step_names), ""), history.skipped
        found = filter(None, map(TOOL_STEP.fullmatch, history.checkpoints))
        twins = {each[0]: each["scope"] for each in found if each["tool"] == tool}
        unpassed = {name for name in twins if not guard.has_passed(stored[name]["n"])}
        ahead = [name for name in twins if name in unpassed and twins[name] == _scope_of(outer)]
        with_id = [name for name in ahead if id_part and name.endswith(id_part)]
        # The tools of a finished step belong to it, unless a deploy has taken the step away around them.
        in_steps = [name for name in twins if twins[name] in self._finished_scopes]
        enclosed = {stored[name]["n"] for name in in_steps if outer or name not in unpassed}
        stems_outside = self._stems_of(tool, input, "") if outer else ()
        unwrapped = [
            name for name in twins if name.startswith(stems_outside) and stored[name]["n"] in history.effects
        ]

        def left(names: list[str]) -> list[Event]:
            untaken = (stored[name] for name in names if name not in durable.names)
            return [each for each in untaken if durable.repeats.may_be_replaced(each["n"], outer)]

        # By then, the other calls of this turn have taken the steps that are theirs.
        await durable.order.turn(next((each["n"] for each in left(with_id)), NEW))
        if len(left(with_id)) == 1:
            return str(left(with_id)[0]["checkpoint"]["name"])
        await durable.repeats.check(effect_of_tool(tool), enclosed)
        if await guard.wait_for(lambda: next(iter(left(unwrapped)), None)):
            raise self._stop(tool, "another enclosing step")
        # Without a changed request, another input may well mean another call.
        if history.answers.reuses and await guard.wait_for(lambda: next(iter(left(ahead)), None)):
            raise self._stop(tool, "another input")
        return None

    def _stop(self, tool: str, change: str) -> FlowbusError:
        problem = f"The tool {tool} has {change} than when it ran, so it could run twice."
        remedy = "Deploy the earlier code, and retry the task."
        return self.durable.stops.stop(FlowbusError("REPLAY_DIVERGED", f"{problem} {remedy}"))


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

    def decode(self, stored: Content) -> Any:
        try:
            return super().decode(stored)
        except Exception as error:
            self._durable.tool_errors.append((error, self.name))
            raise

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


def _scope_of(step: str) -> str:
    """The name of a tool's step has this digest of the enclosing step."""
    return _digest(step.encode())[:4]


def _digest(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()[:16]
