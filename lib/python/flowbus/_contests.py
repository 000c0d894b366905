"""Notes which stored answers a new request may have replaced, and how it differs. `_repeats` acts on that."""

from __future__ import annotations

from ._answer_log import Contest, Rivals
from ._durable import Durable
from ._earlier_answers import Answer, EarlierAnswers
from ._guard import Change
from ._likeness import (
    can_serve,
    changed_parts,
    has_alike_instructions,
    has_same_texts,
    is_edit_of,
    may_replace,
)
from ._outline import ON_QUESTION, FullOutline, key_of


class Contests:
    def __init__(self, durable: Durable, answers: EarlierAnswers) -> None:
        self._durable, self._guard, self._answers = durable, durable.guard, answers

    def add(self, name: str, now: FullOutline, candidates: list[Answer]) -> None:
        """The request of this name is about to be sent, perhaps in place of one of these answers."""
        # All are chosen before any is noted, so that after a recovery a request contests only the next one.
        if not (rivals := [each for each in candidates if self._is_rival(now, each)]):
            return
        change = self._guard.changes[rivals[0].n] = self.change_of(now, rivals[0])
        log, numbers = self._durable.history.answers, [each.n for each in rivals]
        self._durable.repeats.enforce_contests()
        for rival in rivals:
            if not log.is_contested(rival.name):
                self._note(rival.name, _contest(name, _steps_of(rival), _compare(now, rival)))
        # After a rollback, the earlier answers take the place of this one.
        own = _contest(rivals[0].name, self._durable.step_names, Change(change.parts))
        own["rivals"] = Rivals(key=key_of(now.outline), first=min(numbers), last=max(numbers))
        self._note(name, own)
        log.enforce(name)

    def renew(self, name: str, key: str) -> None:
        """A request that has got no answer contests what it did before. A time stamp may change its name."""
        log = self._durable.history.answers
        same = [each for each in log.contested if (rivals := log.rivals_of(each)) and rivals["key"] == key]
        if not same:
            return
        if log.rivals_of(name) is None:
            self._note(name, log.contested[same[-1]])
        log.enforce(name)

    def _is_rival(self, now: FullOutline, answer: Answer) -> bool:
        repeats, n, then = self._durable.repeats, answer.n, answer.outline
        if answer.step == ON_QUESTION or not repeats.is_unused(n, _steps_of(answer)):
            return False
        if n in self._answers.obsolete:
            # Earlier releases did not store all enclosing steps, so the handler may have had an outer one.
            if answer.steps is None and self._guard.has_passed(n):
                return False
            # A recovery cannot change the request of a finished step.
            if self._durable.history.recoveries.is_on_old_path(n) and not has_same_texts(now.outline, then):
                return False
        is_removed = self._guard.has_left(n) and not (then and has_alike_instructions(now, then))
        return not is_removed and repeats.may_be_replaced(n, answer.step)

    def _note(self, name: str, contest: Contest) -> None:
        self._durable.history.answers.contested[name] = contest
        self._durable.bookkeeping.note("contested", name, contest)

    def change_of(self, now: FullOutline, answer: Answer) -> Change:
        then, ahead = answer.outline, [a for a in self._answers.open() if not self._guard.has_left(a.n)]
        has_tools = set(answer.called) <= set(now.outline.tools)
        is_reworded = not then or (
            can_serve(now.outline, then) and has_alike_instructions(now, then) and has_tools
        )
        has_position = ahead[:1] == [answer] and all(other.came_after(answer) for other in ahead[1:])
        others = (other.outline for other in self._answers.all if other is not answer)
        has_look_alike = any(
            each and each.turn == now.outline.turn and may_replace(now, each) for each in others
        )
        return _compare(now, answer)._replace(
            suits_position=is_reworded and has_position and not has_look_alike
        )


def _contest(by: str, steps: list[str], change: Change) -> Contest:
    return Contest(steps=steps, by=by, parts=change.parts, onRetry=change.on_retry, rivals=None)


def _compare(now: FullOutline, answer: Answer) -> Change:
    then, parts = answer.outline, changed_parts(now.outline, answer.outline)
    if then and is_edit_of(now, then):
        return Change(parts, "same")
    return Change(parts, None if answer.calls_tool or has_same_texts(now.outline, then) else "other")


def _steps_of(answer: Answer) -> list[str]:
    return answer.steps or ([answer.step] if answer.step else [])
