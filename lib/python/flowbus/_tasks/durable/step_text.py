"""Knows which text of a run belongs to which step, so that the text of a failed try can be taken back."""

from __future__ import annotations

import dataclasses
from collections import deque
from collections.abc import Iterable, Sequence

# A step keeps at least this many of its last characters. The broker keeps no more either.
_MOST_TEXT = 1024 * 1024
# A span grows up to this length. Each write copies it.
_LONG_SPAN = 4096

Cut = tuple[int, int]
"""A part to remove: its start, counted from the end because earlier runs have written too, and its length."""


@dataclasses.dataclass(eq=False)
class _Span:
    """Text that one step has written without another writer in between."""

    at: int
    """Its position in the run's text, without all that was taken back."""
    text: str
    writer: StepText
    is_taken_back: bool = False


class StepText:
    """The text of one step, that of the steps inside it included."""

    def __init__(self) -> None:
        self.spans: deque[_Span] = deque()
        self._length = 0

    @property
    def whole(self) -> str:
        return "".join(span.text for span in self.spans)

    def add(self, span: _Span, length: int) -> None:
        """`span` is new, or has grown by `length`."""
        if not self.spans or self.spans[-1] is not span:
            self.spans.append(span)
        self._length += length
        while self._length - len(self.spans[0].text) > _MOST_TEXT:
            self._length -= len(self.spans.popleft().text)

    def remove_taken_back(self) -> str:
        """Forgets the text that was taken back, and returns it."""
        text = "".join(span.text for span in self.spans if span.is_taken_back)
        self.spans = deque(span for span in self.spans if not span.is_taken_back)
        self._length -= len(text)
        return text


class RunText:
    """`written` is always the number of characters that the run has written so far."""

    def __init__(self) -> None:
        self._removed = 0

    def wrote(self, text: str, written: int, steps: Sequence[StepText]) -> None:
        """`steps` are those around the writer, the innermost last."""
        if not (text and steps):
            return
        at, writer = written - self._removed - len(text), steps[-1]
        span = writer.spans[-1] if writer.spans else None
        goes_on = span and span.writer is writer and not span.is_taken_back and span.at + len(span.text) == at
        if span and goes_on and len(span.text) < _LONG_SPAN:
            span.text += text
        else:
            span = _Span(at, text, writer)
        for step in steps:
            step.add(span, len(text))

    def take_back(
        self, failed: StepText, written: int, running: Iterable[StepText], unfinished: Iterable[StepText]
    ) -> list[Cut]:
        """The steps `running` inside `failed` go on, and keep their text."""
        taken = _spans_of([failed]) - _spans_of(running)
        cuts, end, removed = [], written - self._removed, 0
        for span in sorted(_spans_of([failed, *unfinished]), key=lambda span: span.at):
            span.is_taken_back = span in taken
            if span.is_taken_back:
                cuts.append((end - span.at, len(span.text)))
                removed += len(span.text)
            else:
                span.at -= removed
        self._removed += removed
        return cuts


def _spans_of(steps: Iterable[StepText]) -> set[_Span]:
    return {span for step in steps for span in step.spans if not span.is_taken_back}


def without_cuts(text: str, cuts: Sequence[Cut]) -> str:
    """`cuts` are in the order of the text. They may lie before its start, if the broker has evicted that."""
    kept, start = [], 0
    for from_end, length in cuts:
        kept.append(text[start : max(len(text) - from_end, 0)])
        start = max(len(text) - from_end + length, 0)
    return "".join(kept) + text[start:]
