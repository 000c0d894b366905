"""The outcome of a model call as the value of a checkpoint: its content type, origin and body, compressed."""

from __future__ import annotations

import dataclasses
import gzip
import io
import json
from typing import Any
from urllib.parse import quote, unquote

from ..._connection.line import Event
from ..._ground.secrets import is_secret_name
from ..durable.sketches import Sketch

BROKEN = 1
"""Stands for the status of a request that got no response."""
# Stored answers have this empty parameter before their origin, and workers of 0.5.0 look for both.
_STEPS = ";steps="
_ORIGIN = ";origin="


@dataclasses.dataclass(eq=False)
class Origin:
    """What lets a replay find the outcome of a call. Earlier releases have stored only some of it."""

    step: str | None = None
    """The enclosing step, or an empty text."""
    format: str | None = None
    shape: str | None = None
    digest: str | None = None
    """See `shape_of` and `digest_of_request`."""
    name: str | None = None
    position: int = 0
    """The name of its conversation, and how many requests that had before."""
    count: int | None = None
    """Its number among the requests with that step, name and digest, from 1."""
    is_shared: bool = False
    """That name has stood for several conversations."""
    repeats: list[float] | None = None
    """The events of the equal requests that had failed just before, as when a client tries again."""
    replaces: list[float] | None = None
    """The events of the outcomes that it takes the place of."""
    status: int | None = None
    """Only for a failure. With a status below 300, the answer is not whole."""
    headers: dict[str, str] | None = None
    """Those on which a client acts."""
    raised: Event | None = None
    """The `stored_error`, if the caller has got one."""
    is_aborted: bool = False
    """The caller has cancelled the call, or closed its response."""
    sketch: Sketch | None = None
    """Only for the error of a stop."""
    head: tuple[int, dict[str, str]] | None = None
    """Only for an answer of unknown format, whose client may need its status and headers."""
    outline: Event | None = None
    """Only in tasks that release 0.4.0 has begun."""
    unanswered: dict[str, int] | None = None
    """Only from that release: the statuses of earlier failures, by digests of their outlines."""


def head_of(status: int, headers: Any) -> tuple[int, dict[str, str]]:
    """What may be stored of them."""
    return status, {name: value for name, value in headers.items() if not is_secret_name(name)}


def encode_answer(kind: str, body: bytes, origin: Origin) -> bytes:
    fields = {name: value for name, value in vars(origin).items() if value or value == ""}
    text = quote(json.dumps(fields, separators=(",", ":")), safe='{}":,')
    return gzip.compress(f"{kind}{_STEPS}{_ORIGIN}{text}\n".encode() + body, 3)


def decode_answer(value: bytes) -> tuple[str, bytes]:
    head, _, body = gzip.decompress(value).partition(b"\n")
    return head.decode().partition(";{")[0].partition(_STEPS)[0], body


def decode_origin(value: bytes) -> Origin | None:
    """None for an answer that the TypeScript SDK has stored. It serves no Python handler."""
    if value.startswith(b"["):
        return None
    head = gzip.GzipFile(fileobj=io.BytesIO(value)).readline().decode()
    if text := head.partition(_STEPS + _ORIGIN)[2]:
        fields = json.loads(unquote(text))
    elif text := head.partition(";{")[2]:
        fields = json.loads("{" + text)
        fields |= fields["outline"]
    else:
        return Origin()
    return Origin(**{name: value for name, value in fields.items() if name in Origin.__annotations__})
