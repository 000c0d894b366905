"""Escapes the long texts of a value for JSON, several times as fast as the module `json`, to the same bytes.

That module looks at each character, while `bytes.replace` searches many at once.
"""

from __future__ import annotations

import contextlib
import json
import secrets
from collections.abc import Callable
from typing import Any

_LONG = 4096
# The search visits about this many values. A walk through a table would cost more than it can save.
_MOST_VISITS = 64
# It never leaves the process, so no value holds it.
_MARK = secrets.token_hex(16)
# The backslash comes first, because the other escapes add backslashes.
_ESCAPES = [(byte, json.dumps(chr(byte))[1:-1].encode()) for byte in (*b'\\"', *range(32))]


def take_out(value: Any, texts: list[bytes], plain: Callable[[Any], Any], visits: int = _MOST_VISITS) -> Any:
    """A copy of `value` with a mark in place of each text that it adds to `texts`.

    `plain` converts a value of a type that JSON lacks.
    """
    if type(value) is str and len(value) >= _LONG:
        with contextlib.suppress(UnicodeEncodeError):  # Half of a surrogate pair is left to `json`.
            texts.append(value.encode())
            return _MARK
    elif not isinstance(value, (str, int, float, type(None), dict, list, tuple)) and visits > 0:
        return take_out(plain(value), texts, plain, visits - 1)
    elif type(value) in (dict, list, tuple) and 0 < len(value) < visits:
        visits = (visits - 1) // len(value)
        if type(value) is dict:
            return {key: take_out(each, texts, plain, visits) for key, each in value.items()}
        return [take_out(each, texts, plain, visits) for each in value]
    return value


def put_back(written: bytes, texts: list[bytes]) -> bytes:
    """`written` is the JSON of what `take_out` has returned."""
    if not texts:
        return written
    first, *others = written.split(_MARK.encode())
    parts = [first]
    for text, following in zip(texts, others, strict=True):
        for byte, escape in _ESCAPES:
            if byte in text:
                text = text.replace(bytes([byte]), escape)
        parts += text, following
    return b"".join(parts)
