"""Guesses at tokens, for a call that has not ended or whose answer has no counts."""

from __future__ import annotations

import math
import re
from collections.abc import Container

FILE_TOKENS = 1500
"""An image costs by its pixels, and not by its bytes."""
USUAL_OUTPUT = 2000
"""Stands for the limit of output tokens in a request that has none."""
_CHARACTERS_PER_TOKEN = 4
_FILE_SIZE = FILE_TOKENS * _CHARACTERS_PER_TOKEN
_BASE64 = re.compile(r"(data:[^,]{0,200},)?[\w+/-]{1000}", re.ASCII)


def tokens_of(characters: int) -> int:
    return math.ceil(characters / _CHARACTERS_PER_TOKEN)


def excess_of_files(value: object) -> int:
    """The characters of base64 in a value of JSON that cost no tokens."""
    excess, values = 0, [value]
    for each in values:
        if isinstance(each, dict | list):
            values += each.values() if isinstance(each, dict) else each
        elif isinstance(each, str) and len(each) > _FILE_SIZE and _BASE64.match(each):
            excess += len(each) - _FILE_SIZE
    return excess


def text_size(value: object, fields: Container[str] | None, name: str = "") -> int:
    """The characters of the texts in these fields of a value of JSON, or in all its fields."""
    if isinstance(value, dict):
        return sum(text_size(each, fields, key) for key, each in value.items())
    if isinstance(value, list):
        return 0 if name.startswith("embedding") else sum(text_size(each, fields) for each in value)
    counts = isinstance(value, str) and (fields is None or name in fields)
    return len(str(value)) - excess_of_files(value) if counts else 0
