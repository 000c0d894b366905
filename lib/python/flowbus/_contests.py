"""Notes which stored answers a new request may have replaced, and how it differs. `_repeats` acts on that."""

from __future__ import annotations

from ._answer_log import Contest
from ._durable import Durable
from ._earlier_answers import Answer, EarlierAnswers
from ._guard import Change
from ._likeness import can_serve, changed_parts, has_alike_instructions, may_replace
from ._outline import ON_QUESTION, FullOutline


class Contests:
    def __init__(self, durable: Durable, answers: EarlierAnswers) -> None:
        self._durable, self._guard, self._answers = durable, durable.guard, answers

    def add(self, name: str, now: FullOutline, candidates: list[Answer]) -> None:
        """The request of this name is about to be sent, perhaps in place of one of these answers."""
        # All are chosen before any is noted, so that behind a recovery a request contests only the next one.
        if not (rivals := [each for each in candidates if self._is_rival(now, each)]):
            return
        change = self._guard.changes[rivals[0].n] = self.change_of(now, rivals[0])
        for rival in rivals:
            if rival.name in self._durable.history.answers.contested:
                continue
            then = rival.outline
            is_edit = then is not None and then.user == now.outline.user and has_alike_instructions(now, then)
            parts, is_waivable = changed_parts(now.outline, then), not (rival.calls_tool or is_edit)
            self._note(rival.name, {"steps": _steps_of(rival), "parts": parts, "isWaivable": is_waivable})
        # After a rollback, the earlier answers take the place of this one.
        self._note(name, {"steps": self._durable.step_names, "parts": change.parts, "isWaivable": False})

    def _is_rival(self, now: FullOutline, answer: Answer) -> bool:
        repeats, n, then = self._durable.repeats, answer.n, answer.outline
        if answer.step == ON_QUESTION or not repeats.is_unused(n, _steps_of(answer)):
            return False
        # Earlier releases did not store all enclosing steps, so the handler may have had an outer one.
        if answer.steps is None and n in self._answers.obsolete and self._guard.has_passed(n):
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
        return Change(changed_parts(now.outline, then), is_reworded and has_position and not has_look_alike)


def _steps_of(answer: Answer) -> list[str]:
    return answer.steps or ([answer.step] if answer.step else [])
