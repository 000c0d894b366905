"""The body of a checkpoint. Bytes stay bytes. All else is JSON: `value`, or `error` for a step that raised.

A value that JSON lacks is stored with the name of its class, so that it comes back as what it was.
"""

from __future__ import annotations

import base64
import contextlib
import dataclasses
import datetime
import decimal
import enum
import functools
import importlib
import pathlib
import reprlib
import sys
import uuid
import zoneinfo
from typing import Any

from ._content import Content, dumps
from ._errors import FlowbusError

_CLASS = "$flowbusClass"
_MOST_ERROR_TEXT = 2000
_MOST_ATTRIBUTE = 16_384
_FROM_TEXT = (uuid.UUID, decimal.Decimal, pathlib.PurePath)
_COLLECTIONS = (tuple, set, frozenset)


def encode_value(name: str, value: object) -> Content:
    """Raises BAD_OPTION for a value that would come back as another."""
    if isinstance(value, bytes):
        return Content("bytes", value)
    try:
        return Content("json", dumps({"value": _tagged(value)}))
    except (FlowbusError, TypeError, RecursionError) as cause:
        reason = cause.message.split(".")[0] if isinstance(cause, FlowbusError) else cause
        raise FlowbusError(
            "BAD_OPTION",
            f"The result of the step {name} cannot be stored: {reason}. Return dicts, lists, strings, "
            "bytes, finite numbers, None, dates, or dataclasses and pydantic models of a module's top level.",
        ) from None


def encode_error(error: Exception) -> Content:
    """Keeps the class, and the arguments and attributes that are small data."""
    message = str(error)[:_MOST_ERROR_TEXT]
    kept = {}
    for key, value in {**vars(error), "args": error.args}.items():
        with contextlib.suppress(Exception):
            tagged = value[:_MOST_ERROR_TEXT] if type(value) is str else _tagged(value)
            if len(dumps(tagged)) <= _MOST_ATTRIBUTE:
                kept[key] = tagged
    fields = {"name": _name_of(type(error)), "message": message, "attributes": kept}
    return Content("json", dumps({"error": fields}))


def decode_value(name: str, content: Content) -> Any:
    """Returns the value, or raises the error."""
    if content.encoding == "bytes":
        return content.payload
    body = content.json()
    if "error" in body:
        raise _error_of(body["error"])
    try:
        return _untagged(body.get("value"))
    except Exception as cause:
        problem = f"The stored result of the step {name} no longer fits its class: {cause}"
        raise FlowbusError(
            "BAD_OPTION", f"{problem}. Give the step a new name, so that it runs again."
        ) from cause


def _tagged(value: Any) -> Any:
    kind = type(value)
    if value is None or kind in (str, int, float, bool):
        return value
    if kind is list:
        return [_tagged(each) for each in value]
    if kind is dict and all(type(key) is str and key != _CLASS for key in value):
        return {key: _tagged(each) for key, each in value.items()}
    fields = _fields_of(value)
    if _class_named(_name_of(kind)) is not kind:
        raise TypeError(f"its class {kind.__qualname__} cannot be found by its name")
    return {_CLASS: _name_of(kind), "value": fields}


def _fields_of(value: Any) -> Any:
    if callable(getattr(value, "model_dump", None)):
        return value.model_dump(mode="json", by_alias=True)
    if isinstance(value, enum.Enum):
        return _tagged(value.value)
    if dataclasses.is_dataclass(value):
        return {each.name: _tagged(getattr(value, each.name)) for each in dataclasses.fields(value)}
    if isinstance(value, datetime.datetime) and isinstance(value.tzinfo, zoneinfo.ZoneInfo):
        return f"{value.isoformat()} {value.tzinfo.key or ''}"
    if isinstance(value, datetime.date | datetime.time):
        return value.isoformat()
    if isinstance(value, _FROM_TEXT):
        return str(value)
    if isinstance(value, _COLLECTIONS) or type(value) is dict:
        return _tagged(list(value.items() if isinstance(value, dict) else value))
    if type(value) is bytes:
        return base64.b64encode(value).decode()
    raise TypeError(f"it has the {type(value).__name__} {reprlib.repr(value)}")


def _untagged(data: Any) -> Any:
    if isinstance(data, list):
        return [_untagged(each) for each in data]
    if not isinstance(data, dict):
        return data
    if _CLASS not in data:
        return {key: _untagged(each) for key, each in data.items()}
    kind, fields = _class_named(data[_CLASS]), data["value"]
    if kind is None:
        raise TypeError(f"{data[_CLASS]} is gone")
    if callable(getattr(kind, "model_validate", None)):
        return kind.model_validate(fields, strict=False)  # A strict model would refuse its own JSON.
    if dataclasses.is_dataclass(kind):
        return _dataclass_of(kind, _untagged(fields))
    if issubclass(kind, datetime.date | datetime.time):
        text, _, zone = fields.partition(" ")
        value: Any = kind.fromisoformat(text)
        return value.astimezone(zoneinfo.ZoneInfo(zone)) if zone else value
    if kind is bytes:
        return base64.b64decode(fields)
    if kind is dict or issubclass(kind, (enum.Enum, *_FROM_TEXT, *_COLLECTIONS)):
        return getattr(kind, "_make", kind)(_untagged(fields))  # A named tuple has `_make`.
    raise TypeError(f"{data[_CLASS]} is no class for data")


def _dataclass_of(kind: Any, fields: dict[str, Any]) -> Any:
    """A deploy may have removed fields, or added some with a default."""
    known = [each for each in dataclasses.fields(kind) if each.name in fields]
    value = kind(**{each.name: fields[each.name] for each in known if each.init})
    for each in known:
        object.__setattr__(value, each.name, fields[each.name])
    return value


def _error_of(fields: dict[str, Any]) -> Exception:
    """It has the class of the first error, so that the same `except` takes it."""
    kind, message = _class_named(fields.get("name", "")), fields.get("message")
    # A class that is written in C may refuse. Then the nearest base class has to do.
    for each in kind.__mro__ if kind is not None and issubclass(kind, Exception) else ():
        with contextlib.suppress(Exception):
            attributes = _untagged(fields["attributes"])
            args = attributes.pop("args", ()) or ((message,) if message else ())
            # `__init__` may need other arguments. An OSError takes its `errno` from those of `__new__`.
            error = (OSError if issubclass(each, OSError) else Exception).__new__(each, *args)
            error.args = args
            vars(error).update(attributes)
            return error  # type: ignore[no-any-return]
    return RuntimeError(message)


def _name_of(kind: type) -> str:
    return f"{kind.__module__}:{kind.__qualname__}"


def _class_named(name: str) -> Any:
    """Stored data must not load a package that the program does not use. Its modules may load lazily."""
    module, _, path = name.partition(":")
    if module.split(".")[0] not in sys.modules:
        return None
    try:
        found = functools.reduce(getattr, path.split("."), importlib.import_module(module))
    except (ImportError, AttributeError):
        return None
    return found if isinstance(found, type) else None
