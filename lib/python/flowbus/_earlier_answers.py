"""The stored answers of earlier runs, each with what it knows of its request."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from dataclasses import dataclass, replace

from ._durable import Durable
from ._likeness import has_same_texts
from ._line import Event
from ._outline import ON_QUESTION, FullOutline, key_of
from ._stored_answer import Origin, decode_origin, request_of

# The times of steps may be off by this much (ms).
_CLOCK_SLACK = 20
_TEXTS = ("user", "user_with_dates", "system", "last_reply")


@dataclass(eq=False)
class Answer(Origin):
    event: Event
    n: int
    name: str

    @property
    def step(self) -> str:
        """The innermost enclosing step."""
        return self.outline.step if self.outline else ""

    def came_after(self, earlier: Answer) -> bool:
        """Whether its call began after `earlier` had come."""
        if self is earlier:
            return False
        if earlier.outline:
            return request_of(self.name) not in earlier.unanswered
        return bool(_began(self.event) > earlier.event["at"] - _CLOCK_SLACK)

    def is_inside(self, step: Event) -> bool:
        """Whether the step was running while the answer was under way."""
        lead = max(self.event["checkpoint"]["ms"] / 2, _CLOCK_SLACK)
        return bool(step["n"] > self.n and _began(step) < self.event["at"] - lead)


class EarlierAnswers:
    def __init__(self, durable: Durable) -> None:
        self.all: list[Answer] = []
        self.obsolete: set[int] = set()
        """The answers that no call will get: they were replaced, or belong to a step that has ended."""
        self.dated: set[Answer] = set()
        """The answers to requests of one run that differ only in dates. There, a date is no time stamp."""
        self._durable, self._guard = durable, durable.guard
        self._loading = asyncio.Lock()

    async def load(self) -> None:
        history, answers = self._durable.history, []
        async with self._loading:
            if self.all:
                return
            for name, event in history.answers.stored.items():
                if (origin := decode_origin((await history.content_of(event)).payload)) is None:
                    continue
                answers.append(answer := Answer(**vars(origin), event=event, n=event["n"], name=name))
                self.obsolete.update(origin.replaces)
                outline, skipped = origin.outline, history.skipped
                is_skipped = (
                    outline.step in skipped if outline else any(map(answer.is_inside, skipped.values()))
                )
                if is_skipped or (outline and outline.step == ON_QUESTION):
                    self.obsolete.add(answer.n)
            self.all = answers
            self._find_dated()
            self._find_replaced_fallbacks()

    def _find_replaced_fallbacks(self) -> None:
        """An answer that stood in for a failed request is replaced once a later run has an answer to it."""
        latest = {key_of(each.outline): (each.n, each.outline) for each in self.all if each.outline}
        for answer in self.all:
            last_run = self._guard.run_of(self._durable.history.recoveries.last_had(answer.n))
            for n, outline in (latest[key] for key in answer.unanswered if key in latest):
                if has_same_texts(outline, answer.outline) and last_run < self._guard.run_of(n):
                    self.obsolete.add(answer.n)

    def _find_dated(self) -> None:
        firsts: dict[tuple[object, ...], tuple[Answer, str]] = {}
        for answer in self.all:
            if (then := answer.outline) is not None:
                kind = (self._guard.run_of(answer.n), then.step, then.turn, then.user, then.system)
                first, user_with_dates = firsts.setdefault(kind, (answer, then.user_with_dates))
                if user_with_dates != then.user_with_dates:
                    self.dated |= {first, answer}

    def trim_like(self, now: FullOutline) -> None:
        """Release 0.3.0 has digested texts with the white space around them. This updates those of `now`."""
        for answer in self.all:
            if answer.steps is None and (then := answer.outline):
                same = [text for text in _TEXTS if getattr(then, text) == getattr(now.untrimmed, text)]
                answer.outline = replace(then, **{text: getattr(now.outline, text) for text in same})

    def open(self, answers: Iterable[Answer] | None = None) -> list[Answer]:
        """Those of the answers that a changed request may still get."""
        unused, among = self._durable.history.answers.unused, self.all if answers is None else answers
        return [each for each in among if each.n in unused and each.n not in self.obsolete]


def first_of(answers: list[Answer]) -> Answer | None:
    """The answer whose call came first, if the calls had one purpose. None if that is unclear."""
    first = answers[0]
    # The names of equal requests differ only in their count.
    if all(request_of(each.name) == request_of(first.name) for each in answers):
        return min(answers, key=lambda each: int(each.name.rpartition("-")[2]))
    has_one_purpose = len({each.outline and each.outline.system for each in answers}) == 1
    return first if has_one_purpose and all(each.came_after(first) for each in answers[1:]) else None


def _began(event: Event) -> float:
    return float(event["at"] - event["checkpoint"]["ms"])
