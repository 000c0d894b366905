"""Reads a request. It may cost or act, unless it is known to be free."""

from __future__ import annotations

import functools
import re
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Literal

from ..._connection.line import Event
from .estimates import FILE_TOKENS, excess_of_files, tokens_of
from .growing_json import parse_json
from .logins import is_login
from .token_counts import sum_of

_FREE_METHODS = ("GET", "HEAD", "OPTIONS")
_FREE_PATH = re.compile(r"(?i)\bcount[-_]?tokens|/(input_tokens|tokenize|moderations)$")
_KNOWN_PATH = re.compile(
    r"/(completions|responses|responses/compact|messages|embeddings|interactions|language-model)$"
    r"|/model/.+/(invoke|converse)[\w-]*$"
    r"|:(generateContent|streamGenerateContent|rawPredict|streamRawPredict)$"
)
# Vertex and Bedrock name the model in the path.
_NAMING_PATH = re.compile(
    r"/([^/]+):\w*(?:Content|Predict)$|/models/([^/]+):\w+$|/model/(.+)/(?:invoke|converse)[\w-]*$"
)
_OLLAMA_PATH = re.compile(r"/api/(chat|generate|embed)$")
_KNOWN_FIELDS = {"model", "messages", "input", "prompt", "contents"}
_PROMPT_FIELDS = {"messages", "message", "input", "inputs", "prompt", "contents", "texts", "documents"}
_LIMITS = "max_tokens max_completion_tokens max_output_tokens maxOutputTokens maxTokens num_predict"
_HOLDERS_OF_LIMITS = ("generationConfig", "generation_config", "inferenceConfig", "options")
_TEXT_TYPE = re.compile(r"(?i)^text/|json|xml|urlencoded")

Api = Literal["known", "similar", "other"]
"""The API of a model that flowbus knows, one that only looks like that of a model, or any other."""


@dataclass(frozen=True)
class PaidRequest:
    api: Api
    model: str
    """The host, if the request names no model."""
    place: str
    """Its URL, and the model if a header names it. The query and the other headers may hold a key."""
    body: bytes
    is_file: bool
    fields: Event
    format: str
    """Names the format of its answer."""
    output_limit: int

    @functools.cached_property
    def input(self) -> int:
        """An estimate of its tokens. A replayed call needs none."""
        return FILE_TOKENS if self.is_file else tokens_of(len(self.body) - excess_of_files(self.fields))


def read_request(request: Any, parse: Callable[[bytes], Any] = parse_json) -> PaidRequest | None:
    """Takes a request of httpx. None if it is free."""
    url, path, headers, body = request.url, request.url.path, request.headers, request.content
    if request.method in _FREE_METHODS or _FREE_PATH.search(path):
        return None
    parsed = parse(body)
    fields = parsed if isinstance(parsed, dict) else {}
    # The gateway of the AI SDK has its model and its streaming in headers.
    of_header = headers.get("ai-language-model-id") or headers.get("ai-model-id")
    named = of_header or (found[found.lastindex or 0] if (found := _NAMING_PATH.search(path)) else None)
    api = _api_of(path, fields, named) if request.method == "POST" and fields else "other"
    if api == "other" and is_login(request):
        return None
    streams = (
        fields.get("stream", bool(_OLLAMA_PATH.search(path))) is True
        or url.params.get("alt") == "sse"
        or headers.get("ai-language-model-streaming") == "true"
    )
    return PaidRequest(
        api=api,
        model=str(fields.get("model") or named or url.host),
        place=f"{url.scheme}://{url.netloc.decode()}{path}" + (f" {of_header}" if of_header else ""),
        body=body,
        is_file=bool(body) and parsed is None and not is_text(headers.get("content-type", "")),
        fields=fields,
        format=f"{re.split('[/:]', path)[-1]} {streams}",
        output_limit=max(sum_of(each, _LIMITS) for each in (fields, *map(fields.get, _HOLDERS_OF_LIMITS))),
    )


def is_text(content_type: str) -> bool:
    return _TEXT_TYPE.search(content_type) is not None


def _api_of(path: str, fields: Event, named: str | None) -> Api:
    """Chat services have a path /messages too, and many web applications have /api/chat."""
    if _OLLAMA_PATH.search(path) and "model" in fields:
        return "known"
    if _KNOWN_PATH.search(path) and fields.keys() & _KNOWN_FIELDS:
        return "known"
    return "similar" if named or ("model" in fields and fields.keys() & _PROMPT_FIELDS) else "other"
