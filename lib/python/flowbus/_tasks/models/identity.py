"""What a stored outcome keeps of its request. It holds no text of the prompt."""

from __future__ import annotations

import hashlib
import json
import re
from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import zip_longest
from typing import Any

from ..._connection.line import Event
from ..durable.actions import digest_of
from ..durable.sketches import Part, Sketch, parts_of_fields, sketch_of
from .growing_json import Items
from .paid_request import PaidRequest

_SCHEMA_PLACES = (
    "response_format",
    "format",
    "text format",
    "output_config format",
    "generationConfig responseSchema",
    "generationConfig responseJsonSchema",
)
# The fields that hold the text of a message.
_TEXTS = ("content", "text", "system", "instructions")
# These do not change the answer. Some clients draw the key anew in each run, or put their version in headers.
_INCIDENTAL = ("stream", "stream_options", "prompt_cache_key", "headers")
_CONVERSATION = re.compile("conversation")
_PREVIOUS_ID = re.compile(r"(?i)previous\w*id")
# Providers keep adding kinds of items, so these list the items that are no replies.
_OTHER_ROLES = ("user", "system", "developer", "tool", "function")
_OTHER_TYPE = re.compile(r"^(input_|text$)|(?<!^model)_(input|output|result|response)$")
_ROLES = ("system", "developer", "user", "assistant", "model", "tool")
# A sketch has only so many messages and the last one, because each answer of a conversation stores one.
_SKETCHED_MESSAGES = 6


def listed(value: Any) -> list[Any]:
    return value if isinstance(value, list) else [value]


def field_at(value: Any, *path: str) -> Any:
    for key in path:
        value = value.get(key) if isinstance(value, dict) else None
    return value


def items_of(fields: Event) -> list[Any]:
    return listed(next(filter(None, map(fields.get, ("messages", "input", "contents", "prompt"))), []))


def schemas_of(fields: Event) -> list[Any]:
    return [field_at(fields, *place.split()) for place in _SCHEMA_PLACES]


def digest_of_request(request: PaidRequest) -> str:
    """Equal for requests that differ only in `_INCIDENTAL`, the order of fields, or space around texts."""
    place = re.sub(r":(?:stream)?(\w+)$", lambda found: f":{found[1].lower()}", request.place)
    digest = hashlib.sha256(_bytes(place))
    for level in _levels_of({key: each for key, each in request.fields.items() if key not in _INCIDENTAL}):
        digest.update(level)
    return digest.hexdigest()[:32]


def _levels_of(value: Any) -> list[bytes]:
    """A flat form, with an entry for each depth. Stored digests depend on it.

    Each text follows its length, so it needs no escapes. Those would cost more than the hash.
    """
    if isinstance(value, Items):
        for item in value.parsed:
            item.memo = item.memo or _levels_of(item.value)
        return _above(f" [{len(value)}", [item.memo for item in value.parsed])
    if isinstance(value, list):
        return _above(f" [{len(value)}", map(_levels_of, value))
    if isinstance(value, dict):
        keys = sorted(value)
        inner = (
            value[key].strip() if key in _TEXTS and type(value[key]) is str else value[key] for key in keys
        )
        return _above(f" {keys}", map(_levels_of, inner))
    return [_bytes(f' "{len(value)} {value}' if isinstance(value, str) else f" {value}")]


def _above(top: str, inner: Iterable[list[bytes]]) -> list[bytes]:
    return [_bytes(top), *(b"".join(filter(None, level)) for level in zip_longest(*inner))]


def _bytes(text: str) -> bytes:
    return text.encode(errors="surrogatepass")


def sketch_of_request(request: PaidRequest) -> Sketch:
    """Messages are counted by role, so that a new system prompt moves no other."""
    fields = {key: each for key, each in request.fields.items() if key not in _INCIDENTAL}
    lists = (key for key in ("messages", "input", "contents", "prompt") if isinstance(fields.get(key), list))
    items = fields.pop(next(lists, ""), [])
    counts: Counter[str] = Counter()
    messages: list[Part] = []
    for item in items[:_SKETCHED_MESSAGES]:
        kind = f"{item['role']} message" if field_at(item, "role") in _ROLES else "item"
        counts[kind] += 1
        messages.append((f"{kind} {counts[kind]}", item))
    if len(items) > _SKETCHED_MESSAGES:
        messages.append(("the last message", items[-1]))
    return sketch_of(
        [*messages, *parts_of_fields(fields), ("the API or its model", digest_of(request.place))]
    )


def state_of(fields: Event) -> list[str]:
    """The ids of what the provider keeps and changes. A request means something else with other ids."""
    holders = [fields.get("conversation"), fields.get("container")]
    holders += [field_at(tool, "container") for tool in listed(fields.get("tools"))]
    return [id for holder in holders if isinstance(id := field_at(holder, "id") or holder, str)]


def anchor_of(request: PaidRequest) -> str | None:
    """The model's message that the request replies to. Two requests of one conversation never have the same.

    None if the provider keeps the messages, or may do so in an API that flowbus does not know.
    """
    if any(_settings_in(request.fields, _CONVERSATION)):
        return None
    previous = list(_settings_in(request.fields, _PREVIOUS_ID))
    replies = list(filter(_is_reply, items_of(request.fields)))
    if request.api != "known" and not previous and not replies:
        return None
    return digest_of(json.dumps([previous, len(replies), replies[-1:]]))


def _settings_in(holder: Event, name: re.Pattern[str]) -> Iterator[Any]:
    """The values of the fields with such a name, at any depth outside lists."""
    for key, value in holder.items():
        if value and name.fullmatch(key):
            yield value
        elif isinstance(value, dict):
            yield from _settings_in(value, name)


def _is_reply(item: Any) -> bool:
    if not isinstance(item, dict):
        return False
    if role := item.get("role"):
        return role not in _OTHER_ROLES
    return isinstance(kind := item.get("type"), str) and not _OTHER_TYPE.search(kind)


def shape_of(request: PaidRequest) -> str:
    """No name makes an answer fit another schema or state, or a vector fit another model."""
    fields = request.fields
    if request.format.startswith("embed"):
        return digest_of(json.dumps([request.model, fields.get("dimensions")]))
    of_gateway = filter(None, [field_at(fields, "responseFormat", "schema")])
    return digest_of(json.dumps([schemas_of(fields), state_of(fields), *of_gateway], sort_keys=True))
