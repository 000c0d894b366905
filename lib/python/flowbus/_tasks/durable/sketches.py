"""Says how a request or an input differs from an earlier one, and quotes neither.

See lib/client/tasks/durable/sketches.ts.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Sequence
from typing import Any

from .actions import digest_of

Sketch = Sequence[tuple[str, str, int]]
"""The name of each part, with a digest and the length of its JSON."""
Part = tuple[str, Any]

# Any other key may be data, such as an id or an address.
_PLAIN_KEY = re.compile(r"[a-z][a-zA-Z_]{0,31}")
_MOST_FIELDS = 16
_MOST_NAMED = 3
# The length of a shorter value tells a reader nothing, or too much.
_LONG_VALUE = 40
_encoder = json.JSONEncoder(ensure_ascii=False, sort_keys=True, separators=(",", ":"))


def sketch_of(parts: Iterable[Part]) -> Sketch:
    return [(name, digest_of(text := _encoder.encode(value))[:6], len(text)) for name, value in parts]


def parts_of_fields(fields: dict[str, Any]) -> list[Part]:
    named = sorted(filter(_PLAIN_KEY.fullmatch, fields))[:_MOST_FIELDS]
    others = {key: value for key, value in fields.items() if key not in named}
    parts = [(f"the field {key}", fields[key]) for key in named]
    return [*parts, ("another field", others)] if others else parts


def sketch_of_input(input: Any) -> Sketch:
    """`input` has come from JSON."""
    return sketch_of(parts_of_fields(input) if isinstance(input, dict) else [("the input", input)])


def differences_of(before: Sketch, after: Sketch) -> list[str]:
    """Such as "the field amount has changed". Empty if the sketches are equal."""
    earlier = {name: (digest, length) for name, digest, length in before}
    differences = []
    for name, digest, length in after:
        if (then := earlier.pop(name, None)) is None:
            differences.append(f"{name} is new")
        elif digest != then[0]:
            differences.append(f"{name} {_change_of(then[1], length)}")
    return differences + [f"{name} is gone" for name in earlier]


def _change_of(before: int, after: int) -> str:
    if before == after or min(before, after) < _LONG_VALUE:
        return "has changed"
    count = abs(after - before)
    return f"is {count} character{'' if count == 1 else 's'} {'longer' if after > before else 'shorter'}"


def show_differences(differences: list[str]) -> str:
    rest = len(differences) - _MOST_NAMED
    return ", ".join(differences[:_MOST_NAMED]) + (f", and {rest} more" if rest > 0 else "")


def compare_inputs(before: Sketch, after: Sketch, otherwise: str) -> str:
    """A sentence about the inputs of two tools or subtasks. `otherwise` must differ if they are equal."""
    differences = show_differences(differences_of(before, after))
    return f"Since then, {differences}." if differences else f"That had the same input, but {otherwise}."
