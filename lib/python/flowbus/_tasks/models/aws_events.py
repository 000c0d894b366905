"""Reads the binary event streams of AWS, in which Bedrock answers.

A message has its size, the size of its headers and a checksum, then the headers, the payload and another
checksum. The checksums are left to the caller's own client.
"""

from __future__ import annotations

import base64
import struct
from typing import Any

from .growing_json import parse_json

_PRELUDE = 12
_CHECKSUM = 4
# The bytes of a header's value, by its type. Bytes and texts, the types 6 and 7, begin with their size.
_VALUE_SIZES = {0: 0, 1: 0, 2: 1, 3: 2, 4: 4, 5: 8, 8: 8, 9: 16}
_SIZED_TYPES = (6, 7)
# AWS allows 24 MiB for the payload, and 128 KiB for the headers.
_MOST_MESSAGE = 25 * 1024 * 1024


def size_of_message(rest: bytearray) -> int | None:
    """The size of the first message, or 0 until it is whole. None if the stream has another format."""
    if len(rest) < _PRELUDE:
        return 0
    size, of_headers = struct.unpack_from(">II", rest)
    if not _PRELUDE + of_headers + _CHECKSUM <= size <= _MOST_MESSAGE:
        return None
    return size if size <= len(rest) else 0


def event_of(message: bytes) -> Any:
    """An event of Converse gets its type as its only field, as Amazon's own models have it.

    A chunk holds the model's event.
    """
    headers_end = _PRELUDE + int.from_bytes(message[4:8], "big")
    headers = _headers_of(message[_PRELUDE:headers_end])
    payload = parse_json(message[headers_end:-_CHECKSUM])
    fields = payload if isinstance(payload, dict) else {}
    if failure := headers.get(":exception-type") or headers.get(":error-code"):
        return {"error": {"type": failure, "message": fields.get("message") or headers.get(":error-message")}}
    if (kind := headers.get(":event-type", "")) != "chunk":
        return {kind: payload}
    try:
        return parse_json(base64.b64decode(str(fields.get("bytes"))))
    except ValueError:
        return None


def _headers_of(raw: bytes) -> dict[str, str]:
    headers, at = {}, 0
    while at < len(raw) and (type_at := at + 1 + raw[at]) < len(raw):
        start, size = type_at + 1, _VALUE_SIZES.get(raw[type_at])
        if raw[type_at] in _SIZED_TYPES:
            start, size = start + 2, int.from_bytes(raw[start : start + 2], "big")
        if size is None:
            break
        name, value = raw[at + 1 : type_at], raw[start : start + size]
        headers[name.decode(errors="replace")] = value.decode(errors="replace")
        at = start + size
    return headers
