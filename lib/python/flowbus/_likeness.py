"""Tells whether a request is an earlier one after an edit, from their outlines."""

from __future__ import annotations

import math

from ._as_stream import can_stream
from ._outline import FullOutline, Outline, is_embedding

# Instructions are alike from this similarity on. Less will do for a call with tools, which identify it too.
_ALIKE, _ALIKE_WITH_TOOLS = 0.6, 0.4
# Instructions that keep this share of the earlier words have only been extended.
_EXTENDED = 0.9
# Of several alike instructions, one is the closest if its similarity is higher by this much.
_CLEAR_LEAD = 0.1
# These tell apart requests that fit one answer. The first counts most.
_TELLING = ("user_with_dates", "last_reply", "system", "model")
# How an error calls the parts of a request.
_PARTS = {
    "step": "enclosing step",
    "format": "API or stream option",
    "user_with_dates": "user messages",
    "system": "instructions",
    "tools": "tools",
    "turn": "number of tool results",
    "model": "model",
}


def has_same_texts(now: Outline, then: Outline | None) -> bool:
    return then is not None and (now.system, now.user_with_dates) == (then.system, then.user_with_dates)


def can_serve(now: Outline, then: Outline) -> bool:
    """Whether the answer to `then` is of any use to `now`, whatever their texts are."""
    can_read = now.format == then.format or can_stream(then.format, now.format)
    return can_read and now.step == then.step and not _is_other_embedding(now, then)


def changed_parts(now: Outline, then: Outline | None) -> list[str]:
    """Empty for an answer of release 0.2.0, which stored no outline."""
    if then is None:
        return []
    parts = [part for field, part in _PARTS.items() if getattr(now, field) != getattr(then, field)]
    return parts or ["options, dates or earlier turns"]


def is_edit_of(request: FullOutline, then: Outline) -> bool:
    """Whether the request can be `then` with other instructions, tools, options, model or date."""
    now = request.outline
    if (now.turn, now.user) != (then.turn, then.user) or not can_serve(now, then):
        return False
    return (not then.tools or _shares_tool(request, then)) and has_alike_instructions(request, then)


def may_replace(request: FullOutline, then: Outline | None) -> bool:
    """Whether the request could be `then` after a larger change. Release 0.2.0 stored no outline."""
    now = request.outline
    if then is None:
        return not now.step
    if _is_other_embedding(now, then):
        return False
    return now.step == then.step and (now.user == then.user or has_alike_instructions(request, then))


def may_repeat_tools(request: FullOutline, then: Outline | None) -> bool:
    """Whether an answer to the request could call the tools again that the answer to `then` has called."""
    now = request.outline
    if then is None:
        return bool(now.tools)
    return _shares_tool(request, then) and (now.step == then.step or now.user == then.user)


def has_better_claim(other: FullOutline, request: FullOutline, then: Outline) -> bool:
    """Whether `other` has another purpose than the request, and is at least as close to `then`."""

    def closeness(one: FullOutline) -> list[float]:
        return [
            *(getattr(one.outline, field) == getattr(then, field) for field in _TELLING),
            _similarity(one, then),
        ]

    differs = any(getattr(other.outline, field) != getattr(request.outline, field) for field in _TELLING)
    return differs and is_edit_of(other, then) and closeness(other) >= closeness(request)


def closest_of(request: FullOutline, outlines: dict[int, Outline | None]) -> list[int]:
    """Narrows the answers that fit the request down to those that fit best, and returns their keys."""
    for field in _TELLING:
        own = getattr(request.outline, field)
        outlines = {n: then for n, then in outlines.items() if getattr(then, field, None) == own} or outlines
    scores = {n: _similarity(request, then) if then else 0 for n, then in outlines.items()}
    best = max(scores.values())
    return [n for n, score in scores.items() if score > best - _CLEAR_LEAD]


def _is_other_embedding(now: Outline, then: Outline) -> bool:
    """Vectors of two models, or of two sizes, cannot be compared."""
    return is_embedding(now.format) and (now.model, now.system) != (then.model, then.system)


def _shares_tool(request: FullOutline, then: Outline) -> bool:
    return not set(request.outline.tools).isdisjoint(then.tools)


def _kept_of(request: FullOutline, then: Outline) -> float:
    """The share of the earlier words that the instructions still have."""
    return len(request.words.intersection(then.sample)) / (len(then.sample) or 1)


def _similarity(request: FullOutline, then: Outline) -> float:
    """Estimates the cosine of the two sets of words: 1 if they are equal, and 0 if they share none."""
    word_count = request.outline.word_count
    if not word_count or not then.word_count:
        return float(word_count == then.word_count)
    return min(_kept_of(request, then) * then.word_count, word_count) / math.sqrt(
        then.word_count * word_count
    )


def has_alike_instructions(request: FullOutline, then: Outline) -> bool:
    has_tools = _shares_tool(request, then)
    if has_tools and not (request.outline.word_count and then.word_count):
        return True
    least = _ALIKE_WITH_TOOLS if has_tools else _ALIKE
    return _similarity(request, then) >= least or _kept_of(request, then) >= _EXTENDED
