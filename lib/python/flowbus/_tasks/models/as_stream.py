"""Turns a stored whole answer into a stream, for a replay that now asks for one. Each text is one delta."""

import json
from collections.abc import Iterator

from ..._connection.line import Event

# Google's streams have paths of their own.
_STREAM_OF = {
    **{
        f"{api} False": f"{api} True"
        for api in ("completions", "responses", "messages", "chat", "generate", "language-model")
    },
    "generateContent False": "streamGenerateContent True",
    "rawPredict False": "streamRawPredict True",
}
# By the type of an item or part of OpenAI's responses: the field that arrives in deltas, and its events.
_DELTAS = {
    "output_text": ("text", "output_text"),
    "refusal": ("refusal", "refusal"),
    "reasoning_text": ("text", "reasoning_text"),
    "summary_text": ("text", "reasoning_summary_text"),
    "function_call": ("arguments", "function_call_arguments"),
    "custom_tool_call": ("input", "custom_tool_call_input"),
    "code_interpreter_call": ("code", "code_interpreter_call_code"),
}


def can_stream(stored: str | None, wanted: str | None) -> bool:
    """Both are values of `PaidRequest.format`."""
    return stored in _STREAM_OF and _STREAM_OF[stored] == wanted


def as_stream(wanted: str, body: bytes) -> tuple[str, bytes]:
    """The content type and the stream. Raises ValueError if the body is not JSON."""
    answer = json.loads(body)
    if wanted in ("chat True", "generate True"):
        return "application/x-ndjson", f"{json.dumps(answer)}\n".encode()
    return "text/event-stream", "".join(_events(answer)).encode()


def _events(answer: Event) -> list[str]:
    """Goes by the answer's shape, because Vertex serves several vendors under one path."""
    if "choices" in answer:
        return [*map(_data, _completion_chunks(answer)), "data: [DONE]\n\n"]
    if answer.get("type") == "message":
        return [_named(*event) for event in _message_events(answer)]
    if "finishReason" in answer:
        return list(map(_data, _gateway_parts(answer)))
    if answer.get("object") != "response":
        return [_data(answer)]
    events = enumerate(_response_events(answer))
    return [_named(f"response.{kind}", fields | {"sequence_number": n}) for n, (kind, fields) in events]


def _data(event: Event) -> str:
    return f"data: {json.dumps(event)}\n\n"


def _named(kind: str, fields: Event) -> str:
    return f"event: {kind}\n" + _data({"type": kind} | fields)


def _completion_chunks(answer: Event) -> list[Event]:
    # The older text completions have the same shape in a stream.
    if not answer["choices"] or not answer["choices"][0].get("message"):
        return [answer]
    choices = []
    for index, choice in enumerate(answer["choices"]):
        delta = choice.pop("message")
        for n, call in enumerate(delta.get("tool_calls") or []):
            call["index"] = n
        # Clients may count the logprobs of a first chunk twice, so that chunk has only the role.
        choices.append({"index": index, "delta": {"role": delta.pop("role", None)}, "finish_reason": None})
        choices.append(choice | {"index": index, "delta": delta})
    chunk = answer | {"object": "chat.completion.chunk", "usage": None}
    chunks = [chunk | {"choices": [choice]} for choice in choices]
    # The usage gets no chunk of its own: code that has not asked for it expects a choice in every chunk.
    chunks[-1]["usage"] = answer.get("usage")
    return chunks


def _gateway_parts(answer: Event) -> Iterator[Event]:
    yield {"type": "stream-start", "warnings": answer.get("warnings", [])}
    for n, part in enumerate(answer["content"]):
        if (kind := part.get("type")) not in ("text", "reasoning"):
            yield part
            continue
        text = part.pop("text")
        yield part | {"type": f"{kind}-start", "id": str(n)}
        yield {"type": f"{kind}-delta", "id": str(n), "delta": text}
        yield part | {"type": f"{kind}-end", "id": str(n)}
    ends = ("finishReason", "usage", "providerMetadata")
    yield {"type": "finish"} | {field: answer[field] for field in ends if field in answer}


def _message_events(answer: Event) -> Iterator[tuple[str, Event]]:
    usage = answer.get("usage") or {}
    empty: Event = answer | {"content": [], "stop_reason": None, "usage": usage | {"output_tokens": 0}}
    yield "message_start", {"message": empty}
    for index, block in enumerate(answer["content"]):
        texts = [field for field in ("text", "thinking", "signature") if field in block]
        start = block | dict.fromkeys(texts, "")
        deltas = [{"type": f"{field}_delta", field: block[field]} for field in texts]
        if "input" in block:
            start["input"] = {}
            text = json.dumps(block["input"], ensure_ascii=False, separators=(",", ":"))
            deltas.append({"type": "input_json_delta", "partial_json": text})
        if block.get("citations"):
            start["citations"] = []
            deltas += [{"type": "citations_delta", "citation": each} for each in block["citations"]]
        yield "content_block_start", {"index": index, "content_block": start}
        for delta in deltas:
            yield "content_block_delta", {"index": index, "delta": delta}
        yield "content_block_stop", {"index": index}
    stop = {field: value for field, value in answer.items() if field.startswith("stop_")}
    yield "message_delta", {"delta": stop, "usage": usage}
    yield "message_stop", {}


def _response_events(response: Event) -> Iterator[tuple[str, Event]]:
    yield "created", {"response": response | {"status": "in_progress", "output": [], "usage": None}}
    for n, item in enumerate(response["output"]):
        at = {"output_index": n, "item_id": item.get("id") or ""}
        yield from _piece_events("output_item", "item", item, at)
    yield "incomplete" if response.get("status") == "incomplete" else "completed", {"response": response}


def _piece_events(name: str, key: str, piece: Event, at: Event) -> Iterator[tuple[str, Event]]:
    """An item, or a part of an item, is added empty, then filled, and then repeated whole."""
    field, stem = _DELTAS.get(piece.get("type", ""), ("", ""))
    empty: Event = piece | {each: [] for each in ("summary", "content", "annotations") if piece.get(each)}
    yield f"{name}.added", at | {key: empty | {field: ""} if field else empty}
    for n, part in enumerate(piece.get("summary") or []):
        yield from _piece_events("reasoning_summary_part", "part", part, at | {"summary_index": n})
    for n, part in enumerate(piece.get("content") or []):
        yield from _piece_events("content_part", "part", part, at | {"content_index": n})
    if field:
        shared = at | {"logprobs": piece.get("logprobs") or []} if stem == "output_text" else at
        yield f"{stem}.delta", shared | {"delta": piece.get(field) or ""}
        for n, annotation in enumerate(piece.get("annotations") or []):
            yield f"{stem}.annotation.added", at | {"annotation_index": n, "annotation": annotation}
        yield f"{stem}.done", shared | {field: piece.get(field) or ""}
    yield f"{name}.done", at | {key: piece}
