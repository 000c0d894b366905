"""A model's answer as the value of a checkpoint: its content type, its origin and its body, compressed."""

from __future__ import annotations

import contextlib
import dataclasses
import gzip
import json
import re
from typing import Any
from urllib.parse import quote, unquote

from ._checkpoint_names import MODEL
from ._outline import Outline, short_digest

BROKEN = 1
"""Stands for the status of a request that got no whole response."""
_STEPS = ";steps="
_TOOL_CALL = re.compile(rb'"tool_calls":\s*\[\s*\{|"(function_call|tool_use)"[,}\s]|"(functionCall|toolUse)"')


@dataclasses.dataclass(eq=False)
class Origin:
    """What lets a replay find the answer after its request has changed."""

    outline: Outline | None
    """Release 0.2.0 stored none."""
    calls_tool: bool
    called: list[int]
    """Those of `outline.tools` that it calls."""
    unanswered: dict[str, int]
    """The other requests of its run that had no answer by then, by `request_of`.

    Each has the status of an outage that it has met, `BROKEN`, or else 0. An outage also stands under the
    `key_of` of its request.
    """
    replaces: list[int]
    """The steps of the answers that it has replaced."""
    steps: list[str] | None
    """All enclosing steps, the innermost last. Release 0.3.0 did not store them."""


def request_of(name: str) -> str:
    """The part of a checkpoint's name that equal requests share, shortened."""
    return name[len(MODEL) : len(MODEL) + 10]


def calls_tool(body: bytes) -> bool:
    return _TOOL_CALL.search(body) is not None


def tools_called_in(body: bytes, outline: Outline) -> list[int]:
    parts: list[Any] = []
    for text in [body, *re.findall(rb'(?m)^(?:data:)?(.*"name".*)', body)] if calls_tool(body) else ():
        with contextlib.suppress(ValueError):
            parts.append(json.loads(text))
    for part in parts:
        if isinstance(part, list):
            parts += part
        elif isinstance(part, dict):  # OpenAI's responses repeat all tools of the request.
            parts += [inner for key, inner in part.items() if key != "tools"]
    names = {short_digest(str(part.get("name"))) for part in parts if isinstance(part, dict)}
    return [tool for tool in outline.tools if tool in names]


def encode_answer(kind: str, body: bytes, origin: Origin) -> bytes:
    """The head is the content type, with the steps and the origin as further parameters."""
    fields = dict(vars(origin))
    steps = quote(json.dumps(fields.pop("steps")), safe="")
    head = f"{kind}{_STEPS}{steps};{json.dumps(fields, default=vars, separators=(',', ':'))}\n"
    return gzip.compress(head.encode() + body, 3)


def decode_answer(value: bytes) -> tuple[str, bytes]:
    head, _, body = gzip.decompress(value).partition(b"\n")
    return head.decode().partition(";{")[0].partition(_STEPS)[0], body


def decode_origin(value: bytes) -> Origin | None:
    """None for an answer that the TypeScript SDK has stored. It serves no Python handler."""
    if value.startswith(b"["):
        return None
    head, _, body = gzip.decompress(value).partition(b"\n")
    kind, _, rest = head.decode().partition(";{")
    if not rest:
        return Origin(None, calls_tool(body), [], {}, [], None)
    fields, steps = json.loads("{" + rest), json.loads(unquote(kind.partition(_STEPS)[2]) or "null")
    return Origin(**fields | {"outline": Outline(**fields["outline"]), "steps": steps})
