"""Checks of arguments. Each returns the value as the broker wants it, or raises BAD_OPTION."""

from __future__ import annotations

import json
import math
import re
import reprlib
from collections.abc import Iterable, Mapping
from datetime import datetime
from typing import Any, Literal, NoReturn, get_args

from .._errors import FlowbusError

Priority = Literal["critical", "high", "normal", "low", "background"]
_YEAR_10000 = 253_402_300_800


def refuse(option: str, wanted: str, value: object) -> NoReturn:
    raise FlowbusError("BAD_OPTION", f"{option} must be {wanted}, not {reprlib.repr(value)}.")


def text(option: str, value: object, most: int = 255) -> str:
    if not isinstance(value, str) or not 0 < len(value.encode(errors="replace")) <= most:
        refuse(option, f"a string of 1 to {most} bytes", value)
    return value


def texts(option: str, value: object, most: int = 255) -> list[str]:
    if isinstance(value, str) or not isinstance(value, Iterable):
        refuse(option, "a list of strings", value)
    return [text(f"Each of {option}", each, most) for each in value]


def is_name(value: str) -> bool:
    """Whether `value` can be the name of an agent, a type or a group."""
    return len(value.encode(errors="replace")) <= 64 and bool(re.fullmatch(r"(?!_)[^.*\s\0-\x1f]+", value))


def name(option: str, value: object) -> str:
    if not isinstance(value, str) or not is_name(value):
        refuse(option, 'a name of 1 to 64 bytes without ".", "*", white space or a leading "_"', value)
    return value


def whole(option: str, value: object, least: int, most: int) -> int:
    if isinstance(value, bool) or not isinstance(value, int) or not least <= value <= most:
        refuse(option, f"a whole number from {least} to {most}", value)
    return value


def seconds(option: str, value: object, least: float = 0, most: float = math.inf) -> float:
    if isinstance(value, bool) or not isinstance(value, int | float) or not least <= value <= most:
        refuse(option, f"a number of seconds from {least} to {most}", value)
    return value


def millis(option: str, value: object, most: float = 86_400, least: float = 0.001) -> int | None:
    """Turns seconds into the broker's milliseconds. None stays None."""
    return None if value is None else round(seconds(option, value, least, most) * 1000)


def moment(option: str, value: object) -> int | None:
    """Turns a datetime, or a time of `time.time()`, into the broker's milliseconds. None stays None."""
    if value is None:
        return None
    time = value.timestamp() if isinstance(value, datetime) else value
    if isinstance(time, bool) or not isinstance(time, int | float) or not 0 <= time < _YEAR_10000:
        refuse(option, "a datetime, or seconds since the Unix epoch", value)
    return round(time * 1000)


def labels(value: object) -> dict[str, str] | None:
    """None if there are none."""
    if value is None:
        return None
    if not isinstance(value, Mapping):
        refuse("labels", "a dict of strings", value)
    for label, content in value.items():
        if not isinstance(label, str) or not re.fullmatch(r"(?a)[A-Za-z0-9][\w.-]{0,62}", label):
            refuse("A label's name", 'a letter or digit, then up to 62 of these and "_", "-" or "."', label)
        if not isinstance(content, str) or not re.fullmatch(r"[^\0-\x1f\x7f-\x9f\ud800-\udfff]+", content):
            refuse(f"The label {label}", "a string without control characters, and not empty", content)
    size = len(json.dumps(dict(value), ensure_ascii=False, separators=(",", ":")).encode())
    if len(value) > 8 or size > 512:
        refuse("labels", "at most 8, of 512 bytes as JSON", value)
    return dict(value) or None


def one_of(option: str, value: object, choices: Iterable[str]) -> str | None:
    """None stays None."""
    if value is not None and (not isinstance(value, str) or value not in choices):
        refuse(option, f"one of {', '.join(choices)}", value)
    return value


def priority(value: object) -> str | None:
    return one_of("priority", value, get_args(Priority))


def given(**fields: Any) -> dict[str, Any]:
    """The fields that are not None."""
    return {key: value for key, value in fields.items() if value is not None}
