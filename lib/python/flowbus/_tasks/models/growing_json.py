"""Parses the requests of one conversation. Each repeats most items of the one before, so only the others are
parsed. The results share their items, so nobody may change them.
"""

from __future__ import annotations

import contextlib
import json
import re
from dataclasses import dataclass
from typing import Any

# A shorter body (bytes) is parsed faster than it is compared.
_LEAST_BODY = 8192
_OPENING = re.compile(r"\s*[{\[:]\s*")
_SEPARATOR = re.compile(r"\s*[,\]}]\s*")
_decoder = json.JSONDecoder()


@dataclass(slots=True)
class Item:
    text: str
    """Includes the comma or the bracket behind it, so it is not the start of a longer number."""
    is_last: bool
    value: Any
    memo: Any = None
    """What a reader has derived from the value."""


class Items(list[Any]):
    """A list that is a field of the outermost object. `parsed` has an entry for each of its values."""

    def __init__(self, parsed: list[Item]) -> None:
        super().__init__([item.value for item in parsed])
        self.parsed = parsed


class GrowingJson:
    def __init__(self) -> None:
        self._lists: dict[str, list[Item]] = {}

    def parse(self, body: bytes) -> Any:
        """None if the body is no JSON."""
        if len(body) >= _LEAST_BODY and body.startswith(b"{"):
            with contextlib.suppress(ValueError, TypeError, RecursionError):
                # This costs only a copy, unlike UTF-8. `_item_at` decodes the items that are new.
                return self._parse_object(body.decode("latin-1"))
        return parse_json(body)

    def _parse_object(self, text: str) -> dict[str, Any]:
        fields: dict[str, Any] = {}
        at, is_last = _behind(_OPENING, text, 0), False
        while not is_last:
            end = _decoder.raw_decode(text, at)[1]
            key, at = json.loads(text[at:end].encode("latin-1")), _behind(_OPENING, text, end)
            if text.startswith("[", at) and not text.startswith("]", start := _behind(_OPENING, text, at)):
                items, at = _items_at(text, start, self._lists.get(key, []))
                fields[key], is_last = Items(items), text.startswith("}", at)
                at = _behind(_SEPARATOR, text, at)
            else:
                item = _item_at(text, at)
                fields[key], is_last, at = item.value, item.is_last, at + len(item.text)
        if at < len(text):
            raise ValueError("The text goes on behind the object.")
        self._lists = {key: value.parsed for key, value in fields.items() if isinstance(value, Items)}
        return fields


def parse_json(text: bytes) -> Any:
    with contextlib.suppress(ValueError, RecursionError):
        return json.loads(text)


def _items_at(text: str, at: int, earlier: list[Item]) -> tuple[list[Item], int]:
    """The items of a list, and the place behind it. Clients also change earlier items, to mark a cache."""
    items: list[Item] = []
    candidates = iter(earlier)
    while True:
        item = next(candidates, None)
        if item is None or not text.startswith(item.text, at):
            item = _item_at(text, at)
        items.append(item)
        at += len(item.text)
        if item.is_last:
            return items, at


def _item_at(text: str, at: int) -> Item:
    value, end = _decoder.raw_decode(text, at)
    whole = text[at : _behind(_SEPARATOR, text, end)]
    if not whole.isascii():
        value = json.loads(text[at:end].encode("latin-1"))
    return Item(whole, "," not in whole[end - at :], value)


def _behind(pattern: re.Pattern[str], text: str, at: int) -> int:
    if (found := pattern.match(text, at)) is None:
        raise ValueError("The text is no JSON.")
    return found.end()
