"""Follows a model's answer as it arrives: whether it is whole, and what it has used. It does no I/O."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from typing import Any, Literal

from ..._connection.line import Event
from .aws_events import event_of, size_of_message
from .estimates import FILE_TOKENS, USUAL_OUTPUT, text_size, tokens_of
from .growing_json import parse_json
from .paid_request import PaidRequest, is_text
from .refusals import Reply
from .stream_errors import refusal_of
from .token_counts import TokenCounts, sum_of

_LINE_END = re.compile(rb"\n")
_EVENT_END = re.compile(rb"\r?\n\r?\n")
# Items of OpenAI's responses that the client need not act on.
_PASSIVE_ITEM = re.compile(
    r"message|reasoning|mcp_list_tools|(web_search|file_search|code_interpreter|image_generation|mcp)_call"
)
_FIRST_EVENTS = ("message_start", "response.", "stream-start", "interaction.created")
_LAST_EVENTS = (
    "message_stop",
    "response.completed",
    "response.incomplete",
    "finish",
    "interaction.completed",
)
# The events of the AI SDK's gateway on which its client runs a tool, or asks for an approval.
_TOOL_EVENTS = ("tool-call", "tool-approval-request")
# The provider works on in the background, so the answer lacks the output.
_PENDING = ("queued", "in_progress")
# A stream's size says little about its tokens, because each event repeats ids and names.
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

Framing = Literal["events", "lines", "aws", "whole", "binary"]
"""How an answer is divided: into server-sent events, into lines of JSON, into AWS's messages, or not."""
Holding = Literal["nothing", "tools", "unknown"]
"""What the caller must not see before it is stored: nothing, tool calls, or also an unknown format."""


def _framing_of(content_type: str) -> Framing:
    if content_type.lower().startswith("text/event-stream"):
        return "events"
    if content_type.lower().startswith("application/x-ndjson"):
        return "lines"
    if content_type.lower().startswith("application/vnd.amazon.eventstream"):
        return "aws"
    return "whole" if is_text(content_type) else "binary"


class AnswerParser:
    def __init__(self, request: PaidRequest, headers: Mapping[str, str], holding: Holding) -> None:
        self._framing = framing = _framing_of(headers.get("content-type", ""))
        self.is_stream, self._has_events = framing not in ("whole", "binary"), framing == "events"
        self.counts = TokenCounts()
        self.counts.read_headers(headers)
        self.is_known = False
        """It has a vendor's format."""
        self.error: bytes | None = None
        """The event that reports an error."""
        self.refusal: Reply | None = None
        """The refusal that the error stands for."""
        self.has_begun = False
        """The model has begun to work, so the call costs tokens."""
        self.model: str | None = None
        """The model that has answered, which may be a version of the requested model."""
        self.deliverable = 0
        """The bytes before the first tool call or last event. The rest must wait until it is stored."""
        self._request, self._holding = request, holding
        self._open_choices: set[int] = set()
        # The first event with choices, unless it has been held back.
        self._opening: Event | None = None
        self._has_data = self._has_json = self._has_skipped = self._is_finished = False
        self._is_response = self._is_pending = self._has_tool_call = False
        # An item of an unknown kind has come, and no text since. It may be a tool call.
        self._has_strange_item = False
        # The characters in the fields that hold a model's text, and in all fields of an unknown format.
        self._characters = self._all_characters = 0
        self._size = 0
        self._rest = bytearray()

    @property
    def _is_whole(self) -> bool:
        return self.is_known and self._is_finished and self.error is None

    @property
    def _is_holding(self) -> bool:
        if self._holding == "nothing":
            return False
        return (
            (self._has_tool_call or self._has_strange_item) if self.is_known else self._holding == "unknown"
        )

    @property
    def is_broken(self) -> bool:
        """Whether a stream has ended too early. An event that was skipped may have been its last."""
        if not self.is_stream or self._is_whole or self._has_skipped:
            return False
        return self.is_known or (not self._has_data and self._request.api == "known")

    @property
    def is_refused(self) -> bool:
        return self.refusal is not None and not self.has_begun

    @property
    def heartbeat(self) -> bytes:
        """While the stream is held back, bytes without content that may follow the deliverable ones.

        They are an event where the format has one, because some clients time the events and not the bytes.
        """
        if not self.is_stream or not self._is_holding or self._is_finished or self.error:
            return b""
        if not self._has_events:
            return b" " if self._framing == "lines" else b""
        if self._is_response:
            return b'event: keepalive\ndata: {"type":"keepalive"}\n\n'
        if self._request.format.startswith("streamGenerateContent"):
            return b'data: {"candidates":[{"index":0,"content":{"role":"model","parts":[{"text":""}]}}]}\n\n'
        if self._request.format.startswith("language-model"):
            return b'data: {"type":"ping"}\n\n'
        if self._opening is None:
            return b":\n\n"
        index = _object(self._opening["choices"][0]).get("index")
        empty: Event = {"choices": [{"index": index, "delta": {}, "finish_reason": None}], "usage": None}
        return f"data: {json.dumps(self._opening | empty)}\n\n".encode()

    def feed(self, part: bytes, most: int) -> None:
        """Skips an event of more than `most` bytes."""
        start, api = max(len(self._rest) - 3, 0), self._request.api
        self._size += len(part)
        self._rest += b"" if self._framing == "binary" else part
        while self.is_stream and (size := self._size_of_event(start)):
            self._take(size)
            start = 0
        is_opaque = self._framing == "binary" or api == "other" or (api == "similar" and not self.is_stream)
        if is_opaque and not self._is_holding:
            self.deliverable = self._size
        if len(self._rest) > most:
            self._rest, self._has_skipped = bytearray(), True

    def end(self) -> None:
        if self._framing != "aws":
            self._take(len(self._rest))

    def _size_of_event(self, start: int) -> int:
        """0 until the next event is whole. It does not end before `start`."""
        if self._framing != "aws":
            end = (_EVENT_END if self._has_events else _LINE_END).search(self._rest, start)
            return end.end() if end else 0
        if (size := size_of_message(self._rest)) is None:
            self._framing, self._rest, self._has_skipped = "binary", bytearray(), True
        return size or 0

    def _take(self, size: int) -> None:
        raw = bytes(self._rest[:size])
        del self._rest[:size]
        lines = [line[5:] for line in raw.splitlines() if line[:5] == b"data:"] if self._has_events else [raw]
        data = event_of(raw) if self._framing == "aws" else parse_json(b"\n".join(lines))
        self._has_data |= data is not None or (bool(lines) and raw.endswith(b"\n"))
        # Without `alt=sse`, Gemini sends its events as one array.
        for event in filter(None, map(_object, data if isinstance(data, list) else [data])):
            self._read(event, raw)
        if self.is_known:
            self._is_finished |= any(line.strip() == b"[DONE]" for line in lines)
        if self.is_stream and not (self._is_finished or self.error or self._is_holding):
            self.deliverable = self._size - len(self._rest)

    def _read(self, event: Event, raw: bytes) -> None:
        self._has_json, api, kind = True, self._request.api, str(event.get("type") or event.get("event_type"))
        # Another API may use the same names, and end its streams in another way.
        self.is_known |= api == "known" and _is_of_vendor(event, kind)
        is_error = api != "other" and bool(event.get("error") or kind in ("error", "response.failed"))
        if self.is_known:
            self._read_known(event, kind)
        elif not is_error:
            self._read_unknown(event)
        # Bedrock adds these to the last event of any model.
        self._is_finished |= self.counts.read(event.get("amazon-bedrock-invocationMetrics"))
        if is_error:
            error = event.get("error") or _object(event.get("response")).get("error") or event
            self.error, self.refusal = raw, self.refusal or refusal_of(error)
            self.has_begun |= self._characters > 0 or self.counts.output > 1
        elif self.error is None:
            has_part = self._characters > 0 or "item" in event or "content_block" in event
            self.has_begun |= has_part or self._has_tool_call or self._is_finished or not self.is_known

    def _read_unknown(self, event: Event) -> None:
        self._is_pending |= (
            not self.is_stream and event.get("status") in _PENDING and self._request.api == "known"
        )
        self._characters += text_size(event, _TEXTS)
        self._all_characters += text_size(event, None)
        self.counts.search(event)

    def _read_known(self, event: Event, kind: str) -> None:
        whole = _object(event.get("message") or event.get("response") or event.get("interaction")) or event
        if isinstance(model := event.get("model") or whole.get("model") or event.get("modelVersion"), str):
            self.model = model
        usage = whole.get("usage") or event.get("usage") or whole.get("usageMetadata")
        usage = usage or _object(event.get("x_groq") or event.get("metadata")).get("usage")
        self.counts.read(event if _is_ollama(event) else usage)
        choices = event.get("choices", event.get("candidates"))
        self._is_finished |= kind in _LAST_EVENTS or _is_blocked(event) or not self.is_stream
        self._is_finished |= "messageStop" in event or (_is_ollama(event) and event.get("done") is True)
        self._is_response |= kind.startswith("response.")
        self._has_tool_call |= (
            kind in _TOOL_EVENTS
            or _object(event.get("content_block")).get("type") == "tool_use"
            or "toolUse" in _object(_object(event.get("contentBlockStart")).get("start"))
            or _object(event.get("step")).get("type") == "function_call"
            or bool(_object(event.get("message")).get("tool_calls"))
            or any(map(self._calls_tool, map(_object, _list(choices))))
        )
        self._has_strange_item &= kind != "response.output_text.delta"
        self._read_item(_object(event.get("item")))
        if _list(event.get("choices")) and not self._has_tool_call:
            self._opening = self._opening or event
        for choice in map(_object, _list(choices)):
            self._open_choices.add(index := sum_of(choice, "index") % 128)  # No vendor gives more.
            if choice.get("finish_reason") or choice.get("finishReason"):
                self._open_choices.remove(index)
                self._is_finished |= not self._open_choices
        if not kind.startswith("response.") or kind.endswith(".delta"):  # The other events repeat the text.
            self._characters += text_size(event, _TEXTS)

    def _read_item(self, item: Event) -> None:
        """An item of OpenAI's responses. A client answers a call by its `call_id`."""
        kind = str(item.get("type", "message"))
        if not _PASSIVE_ITEM.fullmatch(kind) and item.get("execution") != "server":
            self._has_tool_call |= bool(item.get("call_id")) or "approval" in kind
            self._has_strange_item = True

    def _calls_tool(self, choice: Event) -> bool:
        delta, parts = _object(choice.get("delta")), _list(_object(choice.get("content")).get("parts"))
        calls = [_object(_object(call).get("function")) for call in _list(delta.get("tool_calls"))]
        # Clients need the role in this event before any heartbeat, and cannot run a tool without arguments.
        if self._opening is None and len(calls) == 1 and not calls[0].get("arguments"):
            return False
        return bool(calls or delta.get("function_call")) or any("functionCall" in _object(p) for p in parts)

    def usage(self) -> Event | None:
        """The usage so far. None if the call was refused."""
        if self.error is not None and not self.has_begun and (self.refusal or not self.is_known):
            return None
        input, output = self.counts.input, self.counts.output
        usage = {"model": self._request.model, "input": input, "output": output, **self.counts.details}
        if input + output > 0 if self._is_whole else not self.is_known and input > 0 and output > 0:
            return usage
        guess = {"input": input or self._request.input, "output": max(output, self._guess_output())}
        return usage | guess | {"estimated": True}

    def _guess_output(self) -> int:
        limit = self._request.output_limit or USUAL_OUTPUT
        if self._is_pending:
            return limit
        tokens = tokens_of((self._characters or self._all_characters) if self._has_json else self._size)
        if self._framing == "binary":
            return min(tokens, FILE_TOKENS if self._request.api == "other" else limit)
        return tokens


def _is_of_vendor(event: Event, kind: str) -> bool:
    """Whether this is a finished answer of a known format, or an event that begins a stream of one."""
    is_job = event.get("object") == "response" or isinstance(event.get("steps"), list)
    return (
        isinstance(event.get("choices", event.get("candidates")), list)
        or kind.startswith(_FIRST_EVENTS)
        or "messageStart" in event
        or (is_job and event.get("status") not in _PENDING)
        or (kind == "message" and event.get("role") == "assistant")
        or any("embedding" in _object(each) for each in _list(event.get("data")))
        or event.get("object") == "response.compaction"
        or ("stopReason" in event and "message" in _object(event.get("output")))
        or ("finishReason" in event and "content" in event)
        or _is_ollama(event)
        or _is_blocked(event)
    )


def _is_ollama(event: Event) -> bool:
    return "model" in event and (isinstance(event.get("done"), bool) or "prompt_eval_count" in event)


def _is_blocked(event: Event) -> bool:
    return "blockReason" in _object(event.get("promptFeedback"))


def _object(value: object) -> Event:
    return value if isinstance(value, dict) else {}


def _list(value: object) -> list[Any]:
    return value if isinstance(value, list) else []
