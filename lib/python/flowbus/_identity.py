"""What a stored outcome keeps of its request. It holds no text of the prompt."""

from __future__ import annotations

import hashlib
import json
import re
from typing import Any

from ._actions import digest_of
from ._line import Event
from ._model_formats import ModelRequest

_SCHEMA_PLACES = (
    "response_format",
    "format",
    "text format",
    "output_config format",
    "generationConfig responseSchema",
    "generationConfig responseJsonSchema",
)


def listed(value: Any) -> list[Any]:
    return value if isinstance(value, list) else [value]


def field_at(value: Any, *path: str) -> Any:
    for key in path:
        value = value.get(key) if isinstance(value, dict) else None
    return value


def items_of(fields: Event) -> list[Any]:
    return listed(next(filter(None, map(fields.get, ("messages", "input", "contents", "prompt"))), []))


def is_from_model(item: Any) -> bool:
    return isinstance(item, dict) and (
        item.get("role") in ("assistant", "model")
        or str(item.get("type")).endswith(("_call", "reasoning", "reference"))
    )


def schemas_of(fields: Event) -> list[Any]:
    return [field_at(fields, *place.split()) for place in _SCHEMA_PLACES]


def digest_of_request(place: str, request: ModelRequest) -> str:
    """Equal for requests that differ only in streaming, the order of fields, or white space around texts."""
    place = re.sub(r":(?:stream)?(\w+)$", lambda found: f":{found[1].lower()}", place)
    text = " ".join([place, *request.parts])
    return hashlib.sha256(text.encode(errors="surrogatepass")).hexdigest()[:32]


def state_of(fields: Event) -> list[str]:
    """The ids of what the provider keeps and changes. A request means something else with other ids."""
    holders = [fields.get("conversation"), fields.get("container")]
    holders += [field_at(tool, "container") for tool in listed(fields.get("tools"))]
    return [id for holder in holders if isinstance(id := field_at(holder, "id") or holder, str)]


def anchor_of(fields: Event) -> str | None:
    """The model's message that the request replies to. Two requests of one conversation never have the same.

    None if the provider keeps the messages.
    """
    if fields.get("conversation"):
        return None
    replies = list(filter(is_from_model, items_of(fields)))
    return digest_of(json.dumps([fields.get("previous_response_id"), len(replies), replies[-1:]]))


def shape_of(request: ModelRequest) -> str:
    """No name makes an answer fit another schema or state, or a vector fit another model."""
    fields = request.fields
    if request.format.startswith("embed"):
        return digest_of(json.dumps([request.model, fields.get("dimensions")]))
    return digest_of(json.dumps([schemas_of(fields), state_of(fields)], sort_keys=True))
