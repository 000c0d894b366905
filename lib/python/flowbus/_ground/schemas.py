"""Capabilities as targets, and the checks of the input and the result that one declares with pydantic."""

from __future__ import annotations

import contextlib
import dataclasses
import functools
from collections.abc import Iterator
from typing import Any, Generic, overload

from .._errors import FlowbusError
from . import checks as check
from .class_names import name_of
from .content import Content, dump_of, dumps, encode
from .generics import Input, Result

# An error names at most so many fields.
_MOST_ISSUES = 5


class Schema:
    """The declared type of one `part` of a capability: its input or its result."""

    def __init__(self, capability: str, part: str, kind: Any) -> None:
        try:
            import pydantic
        except ImportError:
            problem = f"The option {part} of capability() needs the package pydantic."
            raise FlowbusError("BAD_OPTION", f"{problem} Run: pip install pydantic") from None
        self.capability, self.part, self.kind = capability, part, kind
        self._misfit, self._model = pydantic.ValidationError, pydantic.BaseModel
        wanted = "a type that pydantic can check, such as a model"
        if isinstance(kind, dict | str):  # pydantic would take these for a schema of its own, and for a name.
            check.refuse(part, wanted, kind)
        try:
            self._adapter: pydantic.TypeAdapter[Any] = pydantic.TypeAdapter(kind)
        except pydantic.PydanticUserError as cause:
            raise FlowbusError("BAD_OPTION", f"{part} must be {wanted}. {cause.message}") from None

    def encode(self, value: object) -> Content:
        """Writes the value as its type does, so that sets and custom serializers work too."""
        if not isinstance(value, Content | bytes | bytearray | memoryview):
            # A value of another type may make this fail. It then goes as it is, and `check` names the field.
            with contextlib.suppress(ValueError, TypeError, AttributeError):
                value = dump_of(
                    functools.partial(self._adapter.dump_python, value, round_trip=True, warnings=False)
                )
        return encode(value)

    def check(self, content: Content) -> Any:
        """Returns the payload as an instance of the type. Raises SCHEMA_MISMATCH."""
        payload = content.payload
        try:
            if content.encoding == "bytes":  # A TypeScript agent sends no bytes for `undefined`.
                return self._adapter.validate_python(payload if payload or self.kind is bytes else None)
            return self._adapter.validate_json(
                payload if content.encoding == "json" else dumps(content.text())
            )
        except self._misfit as error:
            # The text of pydantic's own error quotes the payload.
            issues = "; ".join(
                f"{'.'.join(map(str, [self.part, *issue['loc']]))}: {issue['msg']}"
                for issue in error.errors()[:_MOST_ISSUES]
            )
            problem = f"The {self.part} does not fit the schema of {self.capability}."
            raise FlowbusError("SCHEMA_MISMATCH", f"{problem} {issues}") from None

    def check_unchanged(self, sent: object, arrived: object) -> None:
        """A model's JSON may hide a secret or lack a field, and its validators run again on arrival."""
        if (path := next(self._changes(sent, arrived, self.part), None)) is not None:
            receiver = "worker" if self.part == "input" else "asker"
            problem = f"{path} would reach the {receiver} of {self.capability} as another value."
            remedy = "Use a model that reads back what it writes, or pass a dict."
            raise FlowbusError("SCHEMA_MISMATCH", f"{problem} {remedy}")

    def _changes(self, sent: Any, arrived: Any, path: str) -> Iterator[str]:
        """The fields of models and dataclasses that differ. Any other value is meant to be converted."""
        if type(arrived) is not type(sent):
            return
        if isinstance(sent, self._model) or dataclasses.is_dataclass(sent):
            names: Any = getattr(type(sent), "model_fields", getattr(sent, "__dataclass_fields__", ()))
            yield from (f"{path}.{n}" for n in names if getattr(sent, n, None) != getattr(arrived, n, None))
        elif isinstance(sent, list | tuple | dict):
            parts = (each.values() if isinstance(each, dict) else each for each in (sent, arrived))
            for one, other in zip(*parts, strict=False):
                yield from self._changes(one, other, f"{path}[]")

    @functools.cached_property
    def classes(self) -> dict[str, type]:
        """The models, dataclasses and enums in the type, by name."""
        return {name_of(kind): kind for kind in _classes_in(self._adapter.core_schema)}

    def json_schema(self) -> dict[str, Any] | None:
        """None for a type that has none."""
        try:
            return self._adapter.json_schema()
        except Exception:
            return None


@dataclasses.dataclass(frozen=True)
class Capability(Generic[Input, Result]):
    """As a target: any one agent that has this capability."""

    name: str
    _input: Schema | None = dataclasses.field(default=None, repr=False, compare=False)
    _result: Schema | None = dataclasses.field(default=None, repr=False, compare=False)


Target = str | Capability


def checked_target(value: object) -> Target:
    if isinstance(value, Capability) or (isinstance(value, str) and check.is_name(value)):
        return value
    check.refuse("The target", "an agent's id or flowbus.capability(name)", value)


def _classes_in(node: object) -> Iterator[type]:
    if isinstance(node, dict) and isinstance(node.get("cls"), type):
        yield node["cls"]
    if isinstance(node, dict | list | tuple):
        for each in node.values() if isinstance(node, dict) else node:
            yield from _classes_in(each)


@overload
def capability(
    name: str, *, input: type[Input] | None = None, result: type[Result] | None = None
) -> Capability[Input, Result]: ...
@overload
def capability(name: str, *, input: type[Input], result: object) -> Capability[Input, Any]: ...
@overload
def capability(name: str, *, input: object, result: type[Result]) -> Capability[Any, Result]: ...
@overload
def capability(name: str, *, input: object = None, result: object = None) -> Capability: ...
def capability(name: str, *, input: object = None, result: object = None) -> Capability:
    """Names a capability as the target of a message, a request or a task, or for `Bus.work`.

    Args:
        input, result: The types of its tasks: pydantic models, or other types that `TypeAdapter` takes.
            `task.data` and the result's `data` are then instances. A misfit gives SCHEMA_MISMATCH.
    """
    name = check.text("A capability", name, 64)
    return Capability(
        name,
        None if input is None else Schema(name, "input", input),
        None if result is None else Schema(name, "result", result),
    )


def encode_result(schema: Schema, result: object) -> Content:
    """Raises SCHEMA_MISMATCH if the asker would get another value."""
    content = schema.encode(result)
    try:
        arrived = schema.check(content)
    except FlowbusError:  # The asker judges a misfit, because its schema may be another.
        return content
    schema.check_unchanged(result, arrived)
    return content


def encode_input(to: Target, data: object, *, checks: bool = True) -> Content:
    content = to._input.encode(data) if isinstance(to, Capability) and to._input else encode(data)
    if checks:
        check_input(to, data, content)
    return content


def check_input(to: Target, data: object, content: Content) -> None:
    """Checks the payload as it will arrive, because JSON may change it. Raises SCHEMA_MISMATCH."""
    if isinstance(to, Capability) and to._input is not None:
        to._input.check_unchanged(data, to._input.check(content))
