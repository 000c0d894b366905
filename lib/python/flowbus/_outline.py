"""What a stored answer keeps of its request, so that it is recognized after a deploy. It holds no prompt."""

from __future__ import annotations

import functools
import hashlib
import re
import zlib
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from ._model_formats import ModelRequest
from ._secrets import masked

ON_QUESTION = "@onQuestion"
"""A replay never repeats an `on_question` that has ended, so nobody asks for its answers."""
_MOST_SAMPLE = 48
_MOST_TOOLS = 64
# Client libraries change these fields between their releases.
_PACKAGING = ("type", "role", "cache_control", "cachePoint", "detail", "annotations", "status")
_MONTH = "(Jan|Feb|Mar|Apr|May|Jun|Jul|Aug|Sep|Oct|Nov|Dec)[a-z]*"
_TIMES = re.compile(
    r"\d{4}-\d\d-\d\d|\d\d?[/.]\d\d?[/.]\d{4}|T?\d\d?:\d\d(:\d\d(\.\d+)?)?(\s?[AP]M)?"
    rf"|((Mon|Tue|Wed|Thu|Fri|Sat|Sun)[a-z]*,? )?({_MONTH} \d\d?,?|\d\d? {_MONTH}) \d{{4}}"
)
# Short words are in every text. Chinese and Japanese have no spaces.
_WORDS = re.compile(r"[\u3040-\u9fff]|[^\W\d_\u3040-\u9fff]{4,}")


@dataclass(frozen=True)
class Outline:
    step: str
    """The enclosing step, `ON_QUESTION`, or an empty text."""
    format: str
    """A client can read only an answer of its own format."""
    turn: int
    """The number of tool results in the request."""
    model: str
    user_with_dates: str
    user: str
    """Digests of the user's messages, with and without their dates and times."""
    system: str
    last_reply: str
    """Digests of the instructions, and of the model's last message."""
    tools: list[int]
    """Digests of the names of the tools."""
    word_count: int
    sample: list[int]
    """How many different words the instructions have, and a sample of their digests."""


class FullOutline:
    """A request of this run. Unlike its outline, it knows all words of its instructions."""

    def __init__(self, request: ModelRequest, step: str, *, trims: bool = True) -> None:
        self._request = request
        fields, turn = request.fields, 0

        def text_of(value: Any) -> str:
            nonlocal turn
            if isinstance(value, list):
                return "".join(map(text_of, value))
            if isinstance(value, str) and trims:
                return f"{value.strip()} "
            if not isinstance(value, dict):
                return "" if value is None else f"{value} "
            if _is_tool_result(value):
                turn += 1
                return ""
            return "".join(text_of(inner) for key, inner in value.items() if key not in _PACKAGING)

        items = _listed(next(filter(None, map(fields.get, ("messages", "input", "contents", "prompt"))), []))
        by_author: dict[str, list[Any]] = {"system": [], "model": [], "user": []}
        for item in items:
            by_author[_author_of(item)].append(item)
        user = text_of([fields.get("previous_response_id"), by_author["user"]])
        instructions = [
            *map(fields.get, ("system", "instructions", "systemInstruction")),
            by_author["system"],
            fields.get("dimensions") if is_embedding(request.format) else None,
        ]
        system = text_of([instructions, list(_fields_of_answer(fields))])
        text, self._texts = _TIMES.sub("", system), (system, user)
        self.words, sample = _words_of(text)
        self.outline = Outline(
            step=step,
            format=request.format,
            turn=turn,
            model=request.model,
            user_with_dates=_digest(user),
            user=_digest(_TIMES.sub("", masked(user))),  # The text of a replayed error is masked.
            system=_digest(text),
            last_reply=_digest(text_of(by_author["model"][-1:])),
            tools=[short_digest(name) for name in _tool_names(fields)][:_MOST_TOOLS],
            word_count=len(self.words),
            sample=sample,
        )

    @functools.cached_property
    def has_clock(self) -> bool:
        """Whether its texts name a time of day, so that each run may send another request."""
        return any(re.search(r"\d:\d\d", text) for text in self._texts)

    @functools.cached_property
    def untrimmed(self) -> Outline:
        """The outline that release 0.3.0 would have made."""
        return FullOutline(self._request, self.outline.step, trims=False).outline


def is_embedding(format: str) -> bool:
    return format.startswith("embed")


def key_of(it: Outline) -> str:
    """Names a request in every run, also if its instructions hold the time."""
    return _digest(f"{it.step},{it.format},{it.turn},{it.model},{it.user_with_dates},{it.system}")


def _listed(value: Any) -> list[Any]:
    return value if isinstance(value, list) else [value]


def _at(value: Any, *path: str) -> Any:
    for key in path:
        value = value.get(key) if isinstance(value, dict) else None
    return value


def _author_of(item: Any) -> str:
    role, kind = _at(item, "role"), str(_at(item, "type"))
    if role in ("system", "developer"):
        return "system"
    return (
        "model"
        if role in ("assistant", "model") or kind.endswith(("_call", "reasoning", "reference"))
        else "user"
    )


def _is_tool_result(item: dict[str, Any]) -> bool:
    is_output = str(item.get("type")).endswith(("tool_result", "_call_output"))
    return is_output or item.get("role") == "tool" or "functionResponse" in item or "toolResult" in item


def _tool_names(fields: dict[str, Any]) -> Iterator[str]:
    for entry in _listed(fields.get("tools") or _at(fields, "toolConfig", "tools") or []):
        inner = _at(entry, "functionDeclarations") or _at(entry, "function") or _at(entry, "toolSpec")
        for tool in _listed(inner or entry):
            yield str(_at(tool, "name") or _at(tool, "type"))


def _fields_of_answer(fields: dict[str, Any]) -> Iterator[str]:
    """The schema of a structured answer may be all the instructions that a call has."""
    places = ["response_format", "format", "text format", "output_config format"]
    places += ["generationConfig responseSchema", "generationConfig responseJsonSchema"]
    parts = [_at(fields, *place.split()) for place in places]
    for part in parts:
        if isinstance(_at(part, "properties"), dict):
            yield from part["properties"]
        parts += part.values() if isinstance(part, dict) else part if isinstance(part, list) else ()


@functools.lru_cache(maxsize=8)
def _words_of(instructions: str) -> tuple[frozenset[int], list[int]]:
    words = frozenset(map(short_digest, _WORDS.findall(instructions.lower())))
    return words, sorted(words)[:_MOST_SAMPLE]


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode(errors="replace")).hexdigest()[:16]


def short_digest(text: str) -> int:
    return zlib.crc32(text.encode(errors="replace")) % 1_000_000
