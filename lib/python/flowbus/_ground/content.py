"""Turns values into payloads, and payloads into values."""

from __future__ import annotations

import base64
import dataclasses
import datetime
import decimal
import enum
import functools
import inspect
import json
import pathlib
import re
import reprlib
import uuid
from collections.abc import Callable, Mapping
from typing import Any, Generic, Literal

from .._errors import FlowbusError
from .generics import Data
from .long_texts import put_back, take_out

Encoding = Literal["bytes", "text", "json"]
_UNREAD: Any = object()


_finite = json.JSONEncoder(allow_nan=False, skipkeys=True, default=lambda _: None)
# What JSON makes of a key that is no string. Most payloads have no such text, and need no closer look.
_CONVERTED_KEY = re.compile(rb'"(?:-?\d[-+.e\d]*|true|false|null)":')


def dump_of(dump: Callable[..., Any]) -> Any:
    """Calls a dump of pydantic. That would write None for a NaN in a field without a type, so this raises."""
    data = dump(mode="json", by_alias=True)
    _finite.encode(dump(mode="python", by_alias=True))
    return data


def _plain(value: Any) -> Any:
    """Converts as pydantic does. A model is read by its aliases, so it is written by them too."""
    if not isinstance(value, type):
        if callable(getattr(value, "model_dump", None)):  # a model of pydantic
            return dump_of(value.model_dump)
        if hasattr(type(value), "__pydantic_serializer__"):  # a dataclass of pydantic
            return dump_of(functools.partial(value.__pydantic_serializer__.to_python, value))
        if dataclasses.is_dataclass(value):
            return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
        if isinstance(value, Mapping):
            return dict(value)
        if isinstance(value, datetime.date | datetime.time):
            return value.isoformat()
        if isinstance(value, uuid.UUID | decimal.Decimal | pathlib.PurePath):
            return str(value)
        if isinstance(value, enum.Enum):
            return value.value
        if hasattr(value, "dtype") and hasattr(value, "tolist"):  # a scalar or an array of numpy
            return value.tolist()
        if inspect.iscoroutine(value):
            raise TypeError("it has a coroutine, so an await is missing")
    raise TypeError(f"it has the {type(value).__name__} {reprlib.repr(value)}")


def _all_plain(value: Any) -> Any:
    """Applies `_plain` at every depth, and to keys too."""
    if isinstance(value, dict):
        return {_all_plain(key): _all_plain(each) for key, each in value.items()}
    if isinstance(value, list | tuple):
        return tuple(map(_all_plain, value))
    return value if isinstance(value, str | int | float | None) else _all_plain(_plain(value))


def _check_keys(value: Any) -> None:
    """`value` comes from `_all_plain`."""
    if isinstance(value, dict):
        for key in (key for key in value if not isinstance(key, str)):
            problem = f"The payload has the key {key!r}, which would arrive as a string."
            raise FlowbusError("BAD_OPTION", f"{problem} Use str(key), or declare the payload's type.")
        value = tuple(value.values())
    for each in value if isinstance(value, tuple) else ():
        _check_keys(each)


_encoder = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":"), default=_plain)


def dumps(value: object, *, has_long_texts: bool = True) -> bytes:
    """Writes JSON in UTF-8. Raises BAD_OPTION for a value that JSON cannot hold.

    Without `has_long_texts`, it saves the search for them, and gives the same bytes.
    """
    long_texts: list[bytes] = []
    try:
        try:
            text = _encoder.encode(take_out(value, long_texts, _plain) if has_long_texts else value)
        except TypeError:  # The encoder does not call `_plain` for keys.
            text, long_texts = _encoder.encode(_all_plain(value)), []
        # Half of a surrogate pair becomes an escape, as in JavaScript.
        return put_back(text.encode(errors="backslashreplace"), long_texts)
    except (TypeError, ValueError, RecursionError) as cause:
        raise FlowbusError(
            "BAD_OPTION",
            f"JSON cannot hold this value: {cause}. Use dicts, lists, strings, finite numbers, "
            "booleans, None, dataclasses and pydantic models, or send bytes.",
        ) from None


class Content(Generic[Data]):
    """A payload: of a message, a task, a step or a result."""

    encrypted = False
    """Whether it came encrypted. Without the right key, reading it raises CANNOT_DECRYPT."""
    _failure: FlowbusError | None = None
    _checked: Any = _UNREAD
    """The payload as an instance of its declared type."""

    def __init__(self, encoding: Encoding, payload: bytes | None = None, data: Any = _UNREAD) -> None:
        self.encoding = encoding
        self._payload = payload
        self._data = data

    def _adopt(self, content: Content) -> None:
        """A subclass calls this in place of `__init__`. It works in a frozen dataclass too."""
        vars(self).update(encoding=content.encoding, _payload=content._payload, _data=content._data)
        vars(self).update(encrypted=content.encrypted, _failure=content._failure)

    @property
    def payload(self) -> bytes:
        """The bytes. Text and JSON are in UTF-8."""
        if self._failure is not None:
            raise self._failure.copy()
        if self._payload is not None:
            return self._payload
        # JSON from other languages may hold half of a surrogate pair, or a number beyond the floats.
        written = self._data
        if self.encoding == "json":
            written = json.dumps(written, ensure_ascii=False, separators=(",", ":"))
        return bytes(written, "utf-8", "backslashreplace")

    @property
    def data(self) -> Data:
        """What the sender gave: a `str`, `bytes`, the parsed JSON, or an instance of the declared type."""
        if self._checked is _UNREAD and self._data is _UNREAD:
            read = {"bytes": lambda: self.payload, "text": self.text, "json": self.json}
            vars(self)["_data"] = read[self.encoding]()
        data: Data = self._data if self._checked is _UNREAD else self._checked
        return data

    def text(self) -> str:
        """The payload as text. Bytes that are not UTF-8 become U+FFFD."""
        return self.payload.decode(errors="replace")

    def json(self) -> Any:
        """The payload, parsed as JSON. Raises BAD_JSON if it is none."""
        if self.encoding == "json" and self._data is not _UNREAD:
            return self._data
        try:
            return json.loads(self.payload)
        except (ValueError, RecursionError) as cause:
            raise FlowbusError("BAD_JSON", f"The payload is not JSON: {cause}. Read .data instead.") from None

    def __repr__(self) -> str:
        shown = self._payload if self._data is _UNREAD else self._data
        return f"{type(self).__name__}({reprlib.repr(shown)})"


def encode(value: object) -> Content:
    """Takes a snapshot of `value` for sending. Raises BAD_OPTION if JSON cannot hold it."""
    if isinstance(value, Content):
        return Content(value.encoding, value.payload)
    if isinstance(value, bytes | bytearray | memoryview):
        return Content("bytes", bytes(value))
    if isinstance(value, str):
        try:
            return Content("text", value.encode())
        except UnicodeEncodeError:  # The text was cut inside a surrogate pair. A lone half becomes U+FFFD.
            return encode(value.encode("utf-16", "surrogatepass").decode("utf-16", "replace"))
    payload = dumps(value)
    if _CONVERTED_KEY.search(payload):
        _check_keys(_all_plain(value))
    return Content("json", payload)


def message_of(op: Mapping[str, Any], content: Content | None = None) -> bytes:
    """An operation on the wire. Only a binary message has a line feed, and the payload follows that."""
    if content is None:
        return dumps(op, has_long_texts=False)
    return b"%b\n%b" % (dumps({**op, "encoding": content.encoding}, has_long_texts=False), content.payload)


def decode(event: Mapping[str, Any]) -> Content:
    """The content of a message, reply or step. For a large payload, see `_large.receive`."""
    data = event.get("data")
    if event.get("encoding") == "base64":
        return Content("bytes", base64.b64decode(data or ""))
    return Content("text" if isinstance(data, str) else "json", data=data)
