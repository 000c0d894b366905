"""What a checkpoint keeps of an error: its class, its small data, its traceback and its causes."""

from __future__ import annotations

import contextlib
import sys
import traceback
import types
from collections.abc import Iterator
from typing import Any

from ..._ground.class_names import class_of, local_class, name_of
from ..._ground.content import dumps
from ..._ground.secrets import is_secret_name, masked
from .stored_values import tagged, untagged

_MOST_TEXT = 2000
_MOST_ATTRIBUTE = 16_384
_MOST_FRAMES = 30
_MOST_ERRORS = 12
# This attribute is stored whole. Its writer must bound and mask it.
_VERBATIM = "flowbus_verbatim"
# These are missing from `vars(error)`.
_SLOTS = ("args", "__cause__", "errno", "strerror", "filename", "filename2")


def stored_error(error: BaseException, room: Iterator[int] | None = None) -> dict[str, Any]:
    """Each cause, and each member of a group, takes one from `room`."""
    room = room or iter(range(1, _MOST_ERRORS))
    kept: dict[str, Any] = {}
    causes = {}
    slots = {name: each for name in _SLOTS if (each := _read(error, name)) is not None}
    for name, value in (vars(error) | slots).items():
        with contextlib.suppress(Exception):
            if name == _VERBATIM:
                kept[name] = tagged(value)
            elif is_secret_name(name) and not isinstance(value, bool):
                kept[name] = {} if isinstance(value, dict) else None  # `__str__` may read it.
            elif isinstance(value, BaseException):
                if next(room, 0):
                    causes[name] = stored_error(value, room)
            elif (
                len(dumps(data := tagged(value[:_MOST_TEXT] if type(value) is str else value)))
                <= _MOST_ATTRIBUTE
            ):
                kept[name] = _scrubbed(data)
    message = ""
    with contextlib.suppress(Exception):
        message = masked(str(error)[:_MOST_TEXT])
        if "args" in kept and kept["args"] != tagged(error.args):  # The text would quote what was removed.
            message = ", ".join(map(str, untagged(kept["args"])))[:_MOST_TEXT]
    response = _read(error, "response")
    status = {
        name: each for name in ("status_code", "status") if isinstance(each := _read(response, name), int)
    }
    # Lines of source may hold keys, so only their places are stored.
    frames = [
        (f.f_code.co_filename, line, f.f_code.co_name) for f, line in traceback.walk_tb(error.__traceback__)
    ]
    members = error.exceptions if _is_group(type(error)) else ()  # type: ignore[attr-defined]
    return {
        "name": name_of(type(error)),
        "bases": [name_of(base) for base in type(error).__mro__[1:] if _is_specific(base)],
        "message": message,
        "attributes": kept,
        "response": status,
        "frames": frames[-_MOST_FRAMES:],
        "causes": causes,
        "problems": _problems_of(error),
        "members": [stored_error(each, room) for each in members if next(room, 0)],
    }


def _problems_of(error: Any) -> list[Any] | None:
    """pydantic's ValidationError can only be made from these. Its inputs may be keys, and are left out."""
    with contextlib.suppress(Exception):
        if hasattr(error, "from_exception_data"):
            listed = error.errors()[:_MOST_ERRORS]
            return [error.title, *([each["type"], each["loc"], masked(each["msg"])] for each in listed)]
    return None


def _read(holder: object, name: str) -> Any:
    """A property may raise anything, as those of urllib's HTTPError do."""
    with contextlib.suppress(Exception):
        return getattr(holder, name)


def _is_specific(base: type) -> bool:
    return issubclass(base, Exception) and base is not Exception


def _is_group(kind: type) -> bool:
    """Python 3.10 has the class only in a backport."""
    return any(each.__name__ == "BaseExceptionGroup" for each in kind.__mro__)


def _scrubbed(data: Any) -> Any:
    if isinstance(data, dict):
        return {key: _scrubbed(each) for key, each in data.items() if not is_secret_name(key)}
    if isinstance(data, list):
        return [_scrubbed(each) for each in data if not _is_secret_pair(each)]
    return masked(data) if isinstance(data, str) else data


def _is_secret_pair(data: Any) -> bool:
    """Headers also come as pairs, and so does a dict whose keys are not all strings."""
    pair = data.get("value") if isinstance(data, dict) else data
    if not isinstance(pair, list) or len(pair) != 2:
        return False
    name = untagged(pair[0])
    return is_secret_name(name.decode("latin-1") if isinstance(name, bytes) else name)


def restored_error(fields: dict[str, Any]) -> BaseException:
    """It has the class of the first error, so that the same `except` takes it."""
    attributes = {name: restored_error(each) for name, each in fields.get("causes", {}).items()}
    if fields.get("response"):
        attributes["response"] = types.SimpleNamespace(**fields["response"])  # type: ignore[assignment]
    for name, data in fields.get("attributes", {}).items():
        with contextlib.suppress(Exception):  # A deploy may have removed its class.
            attributes[name] = untagged(data)
    error = _new_error(fields, attributes.pop("args", ()))
    for name, value in attributes.items():
        if name in _SLOTS:
            with contextlib.suppress(AttributeError):
                object.__setattr__(error, name, value)
        else:
            vars(error)[name] = value
    for file, line, function in reversed(fields.get("frames", ())):
        code = _stand_in.__code__.replace(co_filename=file, co_name=function)
        frame = types.FunctionType(code, {})().gi_frame
        error.__traceback__ = types.TracebackType(error.__traceback__, frame, -1, line or 0)
    return error


def _stand_in() -> Iterator[None]:
    """A generator has a frame without running. With such frames, every logger shows the first traceback."""
    yield


def _new_error(fields: dict[str, Any], args: Any) -> BaseException:
    names, message = [fields.get("name", ""), *fields.get("bases", ())], fields.get("message")
    kind = next(filter(None, (class_of(name) or local_class(name) for name in names)), None)
    args = args or ((message,) if message else ())
    # A class that is written in C may refuse. Then the nearest base class has to do.
    for each in kind.__mro__ if kind is not None and issubclass(kind, BaseException) else ():
        with contextlib.suppress(Exception):
            if _is_group(each):
                members = [restored_error(member) for member in fields["members"]]
                return each((message or "").rsplit(" (", 1)[0], members)  # type: ignore[no-any-return]
            if fields.get("problems"):
                title, *listed = fields["problems"]
                custom = sys.modules["pydantic_core"].PydanticCustomError
                lines = [{"type": custom(code, text), "loc": tuple(at)} for code, at, text in listed]
                return each.from_exception_data(title, lines, hide_input=True)  # type: ignore[no-any-return]
            # `__init__` may need other arguments. An OSError takes its `errno` from those of `__new__`.
            error = (OSError if issubclass(each, OSError) else BaseException).__new__(each, *args)
            error.args = args
            return error  # type: ignore[no-any-return]
    return RuntimeError(message)
