"""Decides on a request for which no answer is stored. Either it is new, or a deploy has changed it."""

from __future__ import annotations

from dataclasses import dataclass, field

from ._answer_log import Outage
from ._contests import Contests
from ._durable import Durable
from ._earlier_answers import Answer, EarlierAnswers, first_of
from ._guard import Change
from ._likeness import (
    can_serve,
    changed_parts,
    closest_of,
    has_better_claim,
    has_same_texts,
    is_edit_of,
    may_repeat_tools,
    may_replace,
)
from ._line import Event
from ._order import NEW
from ._outline import FullOutline, Outline, key_of
from ._stored_answer import request_of


@dataclass(frozen=True)
class Verdict:
    """The call gets a stored answer, or the outage that it met in an earlier run. Otherwise it is sent."""

    reuses: Event | None = None
    fails_with: int = 0
    replaces: list[int] = field(default_factory=list)
    skips_answer: bool = False


class ChangedCalls:
    def __init__(self, durable: Durable) -> None:
        self._durable, self._guard, self._order = durable, durable.guard, durable.order
        self._history, self._repeats = durable.history, durable.repeats
        self._answers = EarlierAnswers(durable)
        self._contests = Contests(durable, self._answers)
        # The conversations whose unchanged request was sent again. Their later turns are new too.
        self._continued: set[tuple[str, ...]] = set()
        # The requests of parallel branches compete for the answers.
        self._undecided: set[FullOutline] = set()

    async def judge(self, name: str, now: FullOutline, *, by_position: bool) -> Verdict:
        """Raises REPLAY_DIVERGED."""
        self._undecided.add(now)
        try:
            return await self._judge(name, now, by_position)
        finally:
            self._undecided.discard(now)

    async def _judge(self, name: str, now: FullOutline, by_position: bool) -> Verdict:
        answers, unused = self._answers, set(self._history.answers.unused)
        unpassed = {n for n in unused if not self._guard.has_passed(n)}
        outage = self._history.answers.outages.get(key_of(now.outline))
        if outage and self._guard.has_passed(outage.n):
            outage = None
        await self._durable.attempt.change(answers.load())
        answers.trim_like(now)
        # After an edit, release 0.2.0 asked again, and left the earlier answers behind.
        last_old = max(
            (each.n for each in answers.all if not each.outline and each.n not in unused), default=0
        )
        ahead = [each for each in answers.all if each.n in unpassed and (each.outline or each.n > last_old)]
        verdict = (
            await self._as_unchanged(name, now, ahead, outage)
            or await self._as_edited(name, now, ahead, by_position)
            or await self._as_new(name, now, ahead)
        )
        answers.obsolete.update(verdict.replaces)
        return verdict

    async def _as_unchanged(
        self, name: str, now: FullOutline, ahead: list[Answer], outage: Outage | None
    ) -> Verdict | None:
        """An earlier run has sent this very request, and has got no answer."""
        outline, key, failed_at = now.outline, key_of(now.outline), self._history.answers.failed_at
        alike = (each.outline for each in self._answers.open() if has_same_texts(outline, each.outline))
        is_answered = any(then and key_of(then) == key for then in alike)

        def status_in(answer: Answer) -> int | None:
            return answer.unanswered.get(
                request_of(name), None if is_answered else answer.unanswered.get(key)
            )

        def is_binding(answer: Answer) -> bool:
            if has_same_texts(outline, answer.outline) and self._repeats.has_effect_ahead(answer.n):
                return True
            has_run_tools = answer.calls_tool and not self._may_ask_again(answer)
            return answer in ahead and (answer.n > failed_at or has_run_tools)

        was_sent = (outage and not is_answered) or any(status_in(a) is not None for a in self._answers.all)
        conversation = (outline.step, outline.user_with_dates, outline.system, outline.model)
        if not was_sent and (is_answered or conversation not in self._continued):
            return None
        await self._order.turn(NEW)
        self._contests.renew(name, key)
        if outage and outage.n > failed_at and self._repeats.has_effect_ahead(outage.n):
            return Verdict(fails_with=outage.status)
        for answer in self._answers.open():
            # The handler went on to this answer because of the outage, as in a fallback to another model.
            if (status := status_in(answer)) and is_binding(answer):
                return Verdict(fails_with=status)
        self._continued.add(conversation)
        if was_sent:
            self._guard.confirm(NEW)
        if was_sent and (self._guard.unmet or self._answers.open(ahead)):
            self._history.recoveries.meet(name, self._durable.step_names)
            self._durable.bookkeeping.note("resent", name)
        return Verdict()

    def _fits(self, now: FullOutline, answer: Answer) -> bool:
        if (then := answer.outline) is None or not is_edit_of(now, then):
            return False
        if answer in self._answers.dated and then.user_with_dates != now.outline.user_with_dates:
            return False
        if self._is_on_old_path(answer) and not self._fits_on_new_path(now, answer, then):
            return False
        has_tools = set(answer.called) <= set(now.outline.tools)
        return has_tools and not any(has_better_claim(other, now, then) for other in self._undecided)

    def _is_on_old_path(self, answer: Answer) -> bool:
        """A retry after a stop says that the doubted conversation lies on the new path too."""
        recoveries, log, then = self._history.recoveries, self._history.answers, answer.outline
        if not recoveries.is_on_old_path(answer.n, answer.step):
            return False
        doubted = next((each.outline for each in self._answers.all if each.n == log.overruled_answer), None)
        is_doubted = then is not None and has_same_texts(then, doubted)
        return not is_doubted or recoveries.is_on_old_path(log.overruled_at, answer.step)

    def _fits_on_new_path(self, now: FullOutline, answer: Answer, then: Outline) -> bool:
        """Other instructions may hold another document, and another date may be another item of a loop."""
        if now.outline.system != then.system:
            return False
        is_same = now.has_clock or has_same_texts(now.outline, then)
        return is_same or self._repeats.may_be_replaced(answer.n, answer.step)

    def _fitting(self, now: FullOutline, ahead: list[Answer], by_position: bool) -> list[Answer]:
        if by_position:
            return [
                a for a in self._answers.open(ahead) if not a.outline or can_serve(now.outline, a.outline)
            ]
        if found := [each for each in self._answers.open(ahead) if self._fits(now, each)]:
            return found
        # A deploy may have moved the call behind a later step. But a passed text may be of a removed call.
        # Other branches also pass the answers of one that waits for a recovery.
        return [
            each
            for each in self._answers.open()
            if each.outline
            and (
                each.outline.tools
                or has_same_texts(now.outline, each.outline)
                or self._history.recoveries.is_on_old_path(each.n, each.step)
            )
            and self._fits(now, each)
        ]

    async def _as_edited(
        self, name: str, now: FullOutline, ahead: list[Answer], by_position: bool
    ) -> Verdict | None:
        log, first = self._history.answers, None
        # By the turn of an answer, a call that has not changed would have taken it.
        while (fitting := self._fitting(now, ahead, by_position)) and fitting[0] is not first:
            first = fitting[0]
            await self._order.turn(first.n)
        if not fitting:
            return None
        if by_position:
            fitting = [each for each in fitting if not each.came_after(fitting[0])]
        closest = closest_of(now, {each.n: each.outline for each in fitting})
        rivals = [each for each in fitting if each.n in closest]
        chosen = first_of(rivals)
        meant = [chosen] if chosen else rivals
        is_own = by_position or has_same_texts(now.outline, chosen.outline if chosen else None)
        if all(self._may_ask_again(each, is_own) for each in meant):
            self._contests.add(name, now, meant)
            return Verdict(replaces=[each.n for each in meant])
        self._guard.changes[meant[0].n] = Change(changed_parts(now.outline, meant[0].outline))
        if chosen is None:
            raise self._durable.stops.diverge(meant[0].event, "Several answers fit the request.")
        log.unused.discard(chosen.n)
        self._guard.doubts.pop(chosen.n, None)
        has_same_model = chosen.outline is not None and chosen.outline.model == now.outline.model
        has_only_new_time = is_own and now.has_clock and has_same_model and not chosen.calls_tool
        is_sure = by_position or has_only_new_time or (is_own and chosen.n < log.redone_at)
        if not is_sure and self._guard.has_action_ahead(chosen.n):
            self._guard.doubts[chosen.n] = (chosen.event, "reused-tools" if chosen.calls_tool else "reused")
        return Verdict(reuses=chosen.event)

    async def _as_new(self, name: str, now: FullOutline, ahead: list[Answer]) -> Verdict:
        guard, answers, own = self._guard, self._answers, (now.outline.user, now.outline.step)
        earlier_turns = [a for a in answers.all if a.outline and (a.outline.user, a.step) == own]
        if now.outline.turn and earlier_turns and not answers.open(earlier_turns):
            return Verdict()
        await self._order.turn(NEW)
        await self._refuse_repeat_of_tools(now, ahead)
        self._contests.add(name, now, answers.all)
        similar = [
            a for a in answers.open(ahead) if may_replace(now, a.outline) and not self._is_on_old_path(a)
        ]
        for each in similar:
            is_given_up = each.n < self._history.answers.redone_at or self._is_overruled(each)
            if each.n < guard.last_action and (each.calls_tool or not is_given_up):
                guard.doubts[each.n] = (each.event, "skipped")
                guard.changes[each.n] = self._contests.change_of(now, each)
                break
        replaces = [each.n for each in similar if each.n > guard.last_action]
        return Verdict(replaces=replaces, skips_answer=not now.outline.step and bool(answers.open(ahead)))

    async def _refuse_repeat_of_tools(self, now: FullOutline, ahead: list[Answer]) -> None:
        """Raises REPLAY_DIVERGED if a new answer could call the tools of a stored one again."""
        with_tools = {a.n: a for a in ahead if a.calls_tool and may_repeat_tools(now, a.outline)}

        def endangered() -> Event | None:
            for each in self._answers.open(with_tools.values()):
                if not self._may_ask_again(each) and self._repeats.may_be_replaced(each.n, each.step):
                    return each.event
            return None

        if refused := await self._guard.wait_for(endangered):
            self._guard.changes[refused["n"]] = self._contests.change_of(now, with_tools[refused["n"]])
            raise self._durable.stops.refuse(refused)

    def _may_ask_again(self, answer: Answer, is_own: bool = False) -> bool:
        """An edit may be meant to mend a bad answer: one after which the handler did nothing but fail.

        A retry after a stop asks again too, unless the answer is surely the call's own.
        """
        log, last_action = self._history.answers, self._guard.last_action
        if last_action < answer.n < log.failed_at:
            return True
        is_overruled = not is_own and log.overruled_at > last_action and self._is_overruled(answer)
        return is_overruled and not self._repeats.has_effect_ahead(answer.n)

    def _is_overruled(self, answer: Answer) -> bool:
        """A retry after REPLAY_DIVERGED gives up the doubted and later answers, unless one calls a tool."""
        span = range(self._history.answers.overruled_answer, self._history.answers.overruled_at)
        return answer.n in span and not any(each.calls_tool and each.n in span for each in self._answers.all)
