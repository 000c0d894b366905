"""Reads the requests and answers of models. It does no I/O."""

from __future__ import annotations

import contextlib
import email.utils
import json
import math
import re
import time
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Literal

from ._line import Event
from ._stream_errors import Refusal, refusal_of
from ._token_counts import TokenCounts, sum_of

# Vertex and Bedrock name the model in the path.
_MODEL_PATH = re.compile(
    r"/(?:completions|responses|responses/compact|messages|embeddings|(?P<ollama>api/(?:chat|generate|embed))"
    r"|(?P<vertex>[^/]+):(?:generateContent|streamGenerateContent|rawPredict|streamRawPredict)"
    r"|model/(?P<bedrock>.+)/(?:invoke|converse))$"
)
_FREE_PATH = re.compile(r"(?i)count[-_]?tokens|/(input_tokens|tokenize|moderations)$")
# These mark the calls of models whose answers flowbus cannot read.
_OTHER_PATH = re.compile(r"/model/.+/(invoke|converse)[\w-]*$|/models/[^/]+:\w+$")
_OTHER_FIELDS = (rb'"model"\s*:', rb'"(messages?|inputs?|prompt|contents|texts|documents)"\s*:')
# The account has no credit, the request exceeds a whole minute's limit, or the plan lacks the model.
_HOPELESS = re.compile(rb"insufficient_quota|Request too large|limit: 0\b")
_BASE64 = re.compile(r"(data:[^,]{0,200},)?[\w+/-]{1000}", re.ASCII)
# The fields that hold the text of a message.
_MESSAGE_TEXTS = ("content", "text", "system", "instructions")
_LINE_END = re.compile(rb"\n")
_EVENT_END = re.compile(rb"\r?\n\r?\n")
# Items of OpenAI's responses that the client need not act on.
_PASSIVE_ITEM = re.compile(
    r"message|reasoning|mcp_list_tools|(web_search|file_search|code_interpreter|image_generation|mcp)_call"
)
_LAST_EVENTS = ("message_stop", "response.completed", "response.incomplete")
_LIMITS = "max_tokens max_completion_tokens max_output_tokens maxOutputTokens maxTokens num_predict"
_TEXTS = (
    "content",
    "text",
    "delta",
    "response",
    "arguments",
    "partial_json",
    "thinking",
    "reasoning",
    "reasoning_content",
)
_BYTES_PER_TOKEN = 4
_TOKENS_PER_FILE = 1500

Framing = Literal["whole", "events", "lines"]
"""How an answer is divided: not at all, into server-sent events, or into lines of JSON as Ollama does."""


@dataclass(frozen=True)
class ModelRequest:
    model: str
    input: int
    """An estimate of its tokens."""
    output_limit: int
    fields: Event
    format: str
    """Names the format of its answer."""
    parts: list[str]
    """See `_parts_of`."""


def has_model_path(method: str, path: str) -> bool:
    return method == "POST" and _MODEL_PATH.search(path) is not None and not _FREE_PATH.search(path)


def looks_like_model_call(method: str, path: str, body: bytes) -> bool:
    """Also true for the APIs that `model_request` does not know."""
    if method != "POST" or _FREE_PATH.search(path):
        return False
    return bool(_OTHER_PATH.search(path)) or all(re.search(field, body) for field in _OTHER_FIELDS)


def model_request(method: str, path: str, body: bytes, alt: str = "") -> ModelRequest | None:
    """None for a request that is no model call."""
    found = _MODEL_PATH.search(path) if has_model_path(method, path) else None
    if found is None or not isinstance(fields := _json(body), dict):
        return None
    # Chat services have a path /messages too, and many web applications have /api/chat.
    marks = {"model"} if found["ollama"] else {"model", "messages", "input", "prompt", "contents"}
    if not fields.keys() & marks:
        return None
    # An image costs by its pixels, and not by the length of its base64.
    parts, per_file = _parts_of(fields), _TOKENS_PER_FILE * _BYTES_PER_TOKEN
    excess = sum(len(part) - per_file for part in parts if len(part) > per_file and _BASE64.match(part))
    size = math.ceil((len(body) - excess) / _BYTES_PER_TOKEN)
    options = map(fields.get, ("generationConfig", "inferenceConfig", "options"))
    limit = max(sum_of(each, _LIMITS) for each in (fields, *options))
    streams = fields.get("stream", bool(found["ollama"])) is True or alt == "sse"
    model = fields.get("model") or found["vertex"] or found["bedrock"] or "unknown"
    return ModelRequest(str(model), size, limit, fields, f"{re.split('[/:]', path)[-1]} {streams}", parts)


def _parts_of(fields: Event) -> list[str]:
    """A flat form that ignores streaming, the order of fields, and white space around messages.

    Each text follows its length, so it needs no escapes. Those would cost more than a hash.
    """
    parts: list[str] = []
    values: list[Any] = [
        {key: each for key, each in fields.items() if key not in ("stream", "stream_options")}
    ]
    for value in values:
        if type(value) is str:
            parts += f'"{len(value)}', value
        elif type(value) is list:
            parts.append(f"[{len(value)}")
            values += value
        elif type(value) is dict:
            parts.append(str(keys := sorted(value)))
            for key in keys:
                each = value[key]
                values.append(each.strip() if key in _MESSAGE_TEXTS and type(each) is str else each)
        else:
            parts.append(str(value))
    return parts


def framing_of(content_type: str) -> Framing | None:
    """None for a content type that no known format has."""
    if content_type.startswith("text/event-stream"):
        return "events"
    if content_type.startswith("application/x-ndjson"):
        return "lines"
    return "whole" if "/json" in content_type else None


class AnswerParser:
    """Follows an answer as it arrives: whether it is whole, and what it has used."""

    def __init__(self, request: ModelRequest, framing: Framing, *, holds_tools: bool) -> None:
        self.is_stream, self._has_events = framing != "whole", framing == "events"
        self.counts = TokenCounts()
        self._has_data = self._has_skipped = self.is_known = self.is_finished = False
        self.error: bytes | None = None
        """The event that reports an error."""
        self.refusal: Refusal | None = None
        """The refusal that the error stands for."""
        self.has_begun = False
        """The model has begun to work, so the call costs tokens."""
        self.model: str | None = None
        """The model that has answered, which may be a version of the requested model."""
        self.deliverable = 0
        """The bytes before the first tool call or last event. The rest must wait until it is stored."""
        self._request, self._holds_tools = request, holds_tools
        self._open_choices: set[int] = set()
        # The first event with choices, unless it has been held back.
        self._opening: Event | None = None
        self._is_response = self._has_tool_call = False
        self._characters = 0
        self._rest = bytearray()
        self._holds = not self.is_stream

    @property
    def is_whole(self) -> bool:
        return self.is_known and self.is_finished and self.error is None

    @property
    def is_broken(self) -> bool:
        """Whether a stream has ended too early. An event that was skipped may have been its last."""
        if not self.is_stream or self.is_whole or self._has_skipped:
            return False
        return self.is_known or not self._has_data

    @property
    def is_refused(self) -> bool:
        return self.refusal is not None and not self.has_begun

    @property
    def heartbeat(self) -> bytes:
        """While a tool call is held back, bytes without content that may follow the deliverable ones.

        They are an event where the format has one, because some clients time the events and not the bytes.
        """
        if not self.is_stream or not self._holds or self.is_finished or self.error:
            return b""
        if not self._has_events:
            return b" "
        if self._is_response:
            return b'event: keepalive\ndata: {"type":"keepalive"}\n\n'
        if self._request.format.startswith("streamGenerateContent"):
            return b'data: {"candidates":[{"index":0,"content":{"role":"model","parts":[{"text":""}]}}]}\n\n'
        if self._opening is None:
            return b":\n\n"
        index = _object(self._opening["choices"][0]).get("index")
        empty: Event = {"choices": [{"index": index, "delta": {}, "finish_reason": None}], "usage": None}
        return f"data: {json.dumps(self._opening | empty)}\n\n".encode()

    def feed(self, part: bytes, most: int) -> None:
        """Skips an event of more than `most` bytes."""
        start = max(len(self._rest) - 3, 0)
        self._rest += part
        separator = _EVENT_END if self._has_events else _LINE_END
        while self.is_stream and (end := separator.search(self._rest, start)):
            self._take(end.end())
            start = 0
        if len(self._rest) > most:
            self._rest, self._has_skipped = bytearray(), True

    def end(self) -> None:
        self._take(len(self._rest))

    def _take(self, size: int) -> None:
        raw = bytes(self._rest[:size])
        del self._rest[:size]
        lines = [line[5:] for line in raw.splitlines() if line[:5] == b"data:"] if self._has_events else [raw]
        data = _json(b"\n".join(lines))
        self._has_data |= data is not None or (bool(lines) and raw.endswith(b"\n"))
        for event in map(_object, data if isinstance(data, list) else [data]):
            self._read(event)
            if event.get("error") or event.get("type") in ("error", "response.failed"):
                error = event.get("error") or _object(event.get("response")).get("error") or event
                self.error, self.refusal = raw, self.refusal or refusal_of(error)
                self.has_begun |= self._characters > 0 or self.counts.output > 1
            elif event and self.error is None:
                has_part = self._characters > 0 or "item" in event or "content_block" in event
                self.has_begun |= has_part or self._has_tool_call or self.is_finished or not self.is_known
        if self.is_known:
            self.is_finished |= any(line.strip() == b"[DONE]" for line in lines)
        self._holds |= bool(self.is_finished or self.error or (self._holds_tools and self._has_tool_call))
        if not self._holds:
            self.deliverable += size

    def _read(self, event: Event) -> None:
        kind = str(event.get("type"))
        whole = _object(event.get("message") or event.get("response")) or event
        if isinstance(model := event.get("model") or whole.get("model") or event.get("modelVersion"), str):
            self.model = model
        is_ollama = "model" in event and (isinstance(event.get("done"), bool) or "prompt_eval_count" in event)
        usage = whole.get("usage") or whole.get("usageMetadata") or _object(event.get("x_groq")).get("usage")
        self.counts.read(event if is_ollama else usage)
        choices = event.get("choices", event.get("candidates"))
        is_blocked = "blockReason" in _object(event.get("promptFeedback"))
        self.is_known |= (
            isinstance(choices, list)
            or kind.startswith(("message_start", "response."))
            or (event.get("object") == "response" and event.get("status") not in ("queued", "in_progress"))
            or (kind == "message" and event.get("role") == "assistant")
            or any("embedding" in _object(each) for each in _list(event.get("data")))
            or event.get("object") == "response.compaction"
            or ("stopReason" in event and "message" in _object(event.get("output")))
            or is_ollama
            or is_blocked
        )
        self.is_finished |= kind in _LAST_EVENTS or is_blocked or not self.is_stream
        self.is_finished |= is_ollama and event.get("done") is True
        self._is_response |= kind.startswith("response.")
        self._has_tool_call |= self.is_known and (
            _object(event.get("content_block")).get("type") == "tool_use"
            or bool(_object(event.get("message")).get("tool_calls"))
            or not _PASSIVE_ITEM.fullmatch(str(_object(event.get("item")).get("type", "message")))
            or any(map(self._calls_tool, map(_object, _list(choices))))
        )
        if _list(event.get("choices")) and not self._has_tool_call:
            self._opening = self._opening or event
        for choice in map(_object, _list(choices)):
            self._open_choices.add(index := sum_of(choice, "index") % 128)  # No vendor gives more.
            if choice.get("finish_reason") or choice.get("finishReason"):
                self._open_choices.remove(index)
                self.is_finished |= not self._open_choices
        if not kind.startswith("response.") or kind.endswith(".delta"):  # The other events repeat the text.
            self._characters += _text_size(event)

    def _calls_tool(self, choice: Event) -> bool:
        delta, parts = _object(choice.get("delta")), _list(_object(choice.get("content")).get("parts"))
        calls = [_object(_object(call).get("function")) for call in _list(delta.get("tool_calls"))]
        # Clients need the role in this event before any heartbeat, and cannot run a tool without arguments.
        if self._opening is None and len(calls) == 1 and not calls[0].get("arguments"):
            return False
        return bool(calls or delta.get("function_call")) or any("functionCall" in _object(p) for p in parts)

    def usage(self) -> Event:
        input, output = self.counts.input, self.counts.output
        if self.is_whole and input + output > 0:
            return {"model": self._request.model, "input": input, "output": output}
        output = max(output, math.ceil(self._characters / _BYTES_PER_TOKEN))
        return {
            "model": self._request.model,
            "input": input or self._request.input,
            "output": output,
            "estimated": True,
        }


def is_hopeless(headers: Mapping[str, str], body: bytes) -> bool:
    """Whether no wait can cure this 429."""
    return headers.get("x-should-retry") == "false" or _HOPELESS.search(body) is not None


def retry_after(headers: Mapping[str, str], body: bytes) -> float | None:
    """The seconds that a 429 asks for."""
    after, delay = headers.get("retry-after", ""), re.search(rb'"retryDelay":\s*"([\d.]+)s"', body)
    for text, unit in (
        (headers.get("retry-after-ms", ""), 0.001),
        (after, 1),
        (delay[1] if delay else "", 1),
    ):
        with contextlib.suppress(ValueError):
            if float(text) >= 0:
                return float(text) * unit
    with contextlib.suppress(ValueError, OverflowError):
        return max(email.utils.parsedate_to_datetime(after).timestamp() - time.time(), 0)
    return None


def _json(text: bytes) -> Any:
    with contextlib.suppress(ValueError, RecursionError):
        return json.loads(text)


def _object(value: object) -> Event:
    return value if isinstance(value, dict) else {}


def _list(value: object) -> list[Any]:
    return value if isinstance(value, list) else []


def _text_size(value: object, name: str = "") -> int:
    """A stream's size says little about its tokens, because each event repeats ids and names."""
    if isinstance(value, dict):
        return sum(_text_size(each, key) for key, each in value.items())
    if isinstance(value, list):
        return sum(map(_text_size, value)) if not name.startswith("embedding") else 0
    return len(value) if isinstance(value, str) and name in _TEXTS else 0
