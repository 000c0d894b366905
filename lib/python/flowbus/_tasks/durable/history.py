"""Reads the results of a durable handler's earlier runs, and knows how far this run has caught up."""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass
from typing import Any

from ..._connection.line import Event
from ..._ground.checkpoint_names import (
    CHECKED,
    DIVERGED,
    ENDED,
    ENTERED,
    FAILED,
    FINDINGS,
    FORGET,
    LATE,
    MODEL,
    NOW,
    ON_CANCEL,
    PROMPT,
    RESOLVED,
    RETHROWN,
    REUSED,
    REWRITE,
    RULES,
    TEXT,
    TIMED_OUT,
    USED,
)
from ..asking.handles import Step, open_event
from ..base.stops import is_stop
from .actions import (
    QUESTION,
    Action,
    action_of_step,
    effect_of_child,
    is_tool_in,
    key_of_child,
    key_of_question,
)
from .answer_log import AnswerLog
from .failures import Failures
from .guard import ReplayGuard
from .host import Host
from .idleness import Wait
from .late_actions import LateActions
from .old_events import OldEvents
from .run import HOP
from .wait_ends import WaitEnds

BUS = "flowbus"
# How long (s) a new question waits for the handler to ask the open one again.
_OPEN_QUESTION_WAIT = 2
_KINDS = [
    "begin",
    "resumed",
    "suspended",
    "retry",
    "later",
    "interrupted",
    "checkpoint",
    "question",
    "answer",
    "child",
]


@dataclass
class StoredQuestion:
    event: Step
    answer: Event | None = None


class History:
    def __init__(self, attempt: Host, old: OldEvents, guard: ReplayGuard, failures: Failures) -> None:
        self.checkpoints: dict[str, Event] = {}
        """Those of the steps that no call of this run has had."""
        self.actions: dict[str, Action] = {}
        """By their keys."""
        self.skipped: set[str] = set()
        """The keys of the actions inside the steps that this run has skipped."""
        self.known: set[str] = set()
        """The names of all stored steps, also of failed ones that run again."""
        self.entered: dict[str, int] = {}
        """By the name of a step: the number of its checkpoint `ENTERED`."""
        self.promise_ends: dict[str, Event] = {}
        """By the id of a wait for a promise: the checkpoint that has ended it."""
        self.used: dict[str, Event] = {}
        self.missing_text: dict[str, str] = {}
        """By step: the text of those that ended after the catch-up point, until it is written again."""
        self.children: dict[str, dict[str, int]] = {"subtask": {}, "clean-up": {}}
        """The numbers of their events, by their ids."""
        self.answers = AnswerLog()
        self.late, self.old = LateActions(), old
        self.ends = WaitEnds()
        self.prompts: list[Event] = []
        """The checkpoints of `keep_prompts`, until `PromptStore` has read them."""
        self.checked: dict[str, Event] = {}
        """The checkpoints `CHECKED` by name, also those before a fresh retry."""
        self.retried_at = self.fresh_at = 0
        """The numbers of the last manual retry, and of the last fresh one."""
        self.last_action = 0.0
        """The number of the last event that shows that the handler has acted."""
        self.is_behind = False
        """Text and progress are dropped meanwhile."""
        self._attempt, self._guard, self._failures = attempt, guard, failures
        self._questions: list[StoredQuestion] = []
        # The keys of the actions of an `on_question`, or of a branch that a step has left behind.
        self._never_replayed: list[str] = []
        # The last checkpoint, or the waits of the last suspension. Followers have the text up to there.
        self._catch_up_points: list[Event] = []
        self._catch_up_at = 0

    @property
    def _is_resumed(self) -> bool:
        return bool(self._guard.runs) and self._guard.runs[-1]["kind"] == "resumed"

    async def content_of(self, event: Event) -> Step:
        return await open_event(self._attempt.calls.line, self._attempt.record["address"], event)

    async def _value_of(self, event: Event) -> Any:
        return (await self.content_of(event)).json()["value"]

    async def load(self) -> None:
        record = self._attempt.record
        text: Event | None = None
        texts: list[tuple[Event, Event]] = []
        async for event in self._events(_KINDS, record["steps"]):
            name: str = event.get("checkpoint", {}).get("name", "")
            if event["kind"] == "suspended" and _is_hand_over(event["data"]["waits"]):
                continue
            self.old.note(event)
            if await self._apply_bookkeeping(name, event):
                continue
            if event["kind"] == "question":
                self._questions.append(StoredQuestion(await self.content_of(event)))
            if name == USED:
                self._apply_used(await self._value_of(event))
            elif name == TEXT:
                text = event
            else:
                if text and name:
                    texts.append((event, text))
                if event["kind"] not in ("answer", "child"):
                    text = None
                self._apply(name, event)
        unanswered = [each.event.n for each in self._questions if not each.answer]
        self.drop_answers([n for n in unanswered if n != record["question"]])
        self.reach(self._never_replayed)
        self.is_behind = bool(self._catch_up_points)
        if self._is_resumed:
            return
        if self.is_behind:
            # Followers drop their text at a `begin`, and the steps that wrote it will not run again.
            written, has_gap = await self.read_text(self._catch_up_at)
            if has_gap:
                self._attempt.writer.skip()
            await self._attempt.writer.write(written)
        await self._load_missing_text(texts)

    async def _apply_bookkeeping(self, name: str, event: Event) -> bool:
        """Returns whether the event is a checkpoint that only says something about other steps."""
        if name == ENDED:
            for wait, after in await self._value_of(event):
                self.ends.restore(wait, after)
        elif name == FORGET:
            self.answers.forget(await self._value_of(event))
        elif name == ENTERED:
            self.entered[await self._value_of(event)] = event["n"]
        elif name == RETHROWN:
            for n in await self._value_of(event):
                self._failures.note_run(n)
        elif name == LATE:
            for start in await self._value_of(event):
                self.late.restore(*start)
        elif name == ON_CANCEL and event["from"] == BUS:
            self._apply_child("clean-up", event)
        elif name == FINDINGS:
            for kind, key, *status in await self._value_of(event):
                if kind == "outage":
                    self.old.outages.setdefault(key, (event["n"], status[0]))
        elif name.startswith(CHECKED):
            self.checked[name] = event
        elif name.startswith(PROMPT):
            self.prompts.append(event)
        elif name.startswith(REUSED):
            self.answers.reuses.update(await self._value_of(event))
        else:
            return name in (RULES, DIVERGED, REWRITE) or self.note_promise_end(event) is not None
        return True

    def note_promise_end(self, event: Event) -> str | None:
        """Returns the id of the wait for a promise that this event ends, if any."""
        name: str = event.get("checkpoint", {}).get("name", "")
        if not name.startswith((RESOLVED, TIMED_OUT)):
            return None
        self.promise_ends[id := name.partition(" ")[2]] = event
        return id

    def _apply(self, name: str, event: Event) -> None:
        kind, n = event["kind"], event["n"]
        if kind in ("begin", "resumed"):
            self._guard.runs.append(event)
            self.late.starts.clear()
        elif kind == "checkpoint":
            self._apply_checkpoint(name, event)
        elif kind == "suspended":
            self._catch_up_points, self._catch_up_at = event["data"]["waits"], n
            if any(wait["for"] != "worker" for wait in self._catch_up_points):
                self.last_action = n
        elif kind == "question":  # It has no number yet when it begins, so `LATE` has another key.
            self._add_action(Action(key_of_question(n), n, event["at"]), QUESTION)
        elif kind == "child":
            self._apply_child("subtask", event)
        elif kind == "answer" and self._questions:
            self._questions[-1].answer = event
        elif kind == "later" or (kind == "interrupted" and event["data"]["cause"] != "lost"):
            self._failures.failed_at = n  # After a crash, nothing that has failed runs again.
        elif kind == "retry":
            self._apply_retry(n, event["data"])

    def _apply_child(self, kind: str, event: Event) -> None:
        n, link = event["n"], event["data"]
        self.children[kind][link["id"]] = n
        key, address = key_of_child(kind, link["id"]), link["address"] if kind == "subtask" else None
        self._add_action(Action(key, n, event["at"], effect_of_child(kind, link["to"]), address), key)

    def _apply_checkpoint(self, name: str, event: Event) -> None:
        n, checkpoint = event["n"], event["checkpoint"]
        if name.startswith(MODEL):
            self.late.apply(Action(name, n, event["at"]), name)
        if name.startswith((MODEL, FAILED)):
            return self.answers.add(name, event)
        self.checkpoints[name] = event
        self.known.add(name)
        if "threw" in checkpoint or name.startswith(NOW):
            self.late.apply(Action(name, n, event["at"]), name)
        else:
            self._add_action(action_of_step(name, n, event["at"]), name)
        if not checkpoint.keys() & {"threw", "midText"}:
            self._catch_up_points, self._catch_up_at = [{"for": "worker", "name": name}], n

    def _add_action(self, action: Action, late_key: str) -> None:
        if earlier := self.actions.get(action.key):
            self._guard.reach(earlier.n)
        self.actions[action.key] = self._guard.unmet[action.n] = action
        self.late.apply(action, late_key)
        self.last_action = action.n
        self.answers.confirm()

    def _apply_retry(self, n: int, retry: Event) -> None:
        failures = self._failures
        failures.failed_at = self.retried_at = n
        # A task may have stopped for its host before its first run.
        failures.stopped_run = self._guard.runs[-1]["n"] if is_stop(retry) and self._guard.runs else 0
        if retry.get("failedSteps") or retry.get("fresh"):
            # The handler may now leave its path, so it need not come to any earlier action.
            failures.released_at, self.late = n, LateActions()
            self._guard.unmet.clear()
        if retry.get("fresh"):
            self.checkpoints, self.known, self.used, self._questions = {}, set(), {}, []
            self.answers, self.ends, self._catch_up_points = AnswerLog(), WaitEnds(), []
            self.fresh_at, self.entered, self.children["clean-up"] = n, {}, {}
            self.old.steps, self.old.outages, self.promise_ends = {}, {}, {}

    def _apply_used(self, used: Event) -> None:
        step, actions = used["step"], used.get("actions", [])
        if step is None:  # `on_question` is never replayed.
            self.drop_answers(used["answers"])
            self._never_replayed += actions
        else:  # A step that has failed and run again may have left the actions of its earlier runs behind.
            self.used[step] = used | {"actions": self.used.get(step, {}).get("actions", []) + actions}

    def reach(self, keys: Sequence[str], unstored: Sequence[str] = ()) -> None:
        """The handler has come to these actions, and so to those inside them. `unstored` are inside too."""
        inner = self._listed_in([*keys, *unstored]).union(unstored)
        self.skipped |= inner
        for key in inner & self.late.stored.keys():
            self._guard.reach(self.late.stored[key].action.n)
        for action in filter(None, map(self.actions.get, [*keys, *inner, *self._timed_in(keys)])):
            self._guard.reach(action.n)

    def expect(self, keys: Sequence[str]) -> None:
        """A step runs again, and must come to these actions again, and to those inside them."""
        listed = self._listed_in(keys).union(keys)
        self.skipped -= listed
        # Of the others, some may be in another branch, which has come to them already.
        own_tools = [key for key in self._timed_in(keys) if any(is_tool_in(key, step) for step in keys)]
        for action in filter(None, map(self.actions.get, [*listed, *own_tools])):
            if action.n > self._failures.released_at:
                self._guard.unmet[action.n] = action

    def _listed_in(self, steps: Sequence[str]) -> set[str]:
        """The keys of the actions inside these stored steps, at any depth."""
        keys: set[str] = set()
        unread = list(steps)
        while unread:
            if used := self.used.get(unread.pop()):
                unread += (inner := {*used["actions"], *map(key_of_question, used["answers"])} - keys)
                keys |= inner
        return keys

    def _timed_in(self, steps: Sequence[str]) -> list[str]:
        """Like `_listed_in`, for the steps of release 0.4.0. It may include actions that ran beside them."""
        old = [step for step in steps if self.old.is_old_task and step in self.old.steps]
        actions, is_inside = self.actions.values(), self.old.is_inside
        return [one.key for step in old for one in actions if is_inside(one, step, self.entered.get(step))]

    async def read_text(self, last: float = math.inf) -> tuple[str, bool]:
        """The text that followers have after the event `last`, behind its last gap, and if it has one."""
        texts: list[str] = []
        has_gap = True
        async for event in self._events(["begin", "text"], last):
            if event["n"] > last:
                continue
            if event["kind"] != "text" or "gap" in event:
                texts, has_gap = [], "gap" in event
            if event["kind"] == "text":
                texts.append((await self.content_of(event)).text())
        return "".join(texts), has_gap

    async def _load_missing_text(self, texts: list[tuple[Event, Event]]) -> None:
        """Takes pairs of a checkpoint and its `TEXT`."""
        for event, text in texts:
            name = event["checkpoint"]["name"]
            may_run_again = "threw" in event["checkpoint"] and event["n"] < self._failures.failed_at
            if event["n"] > self._catch_up_at and self.checkpoints.get(name) is event and not may_run_again:
                stored = await self._value_of(text)
                for included in stored["inner"]:
                    self.missing_text.pop(included, None)
                self.missing_text[name] = stored["text"]

    async def _events(self, kinds: list[str], last: float) -> AsyncIterator[Event]:
        after = 0
        while after < last:
            op = {"op": "read", **(self._attempt.parent or {}), "after": after, "only": kinds}
            page = await self._attempt.calls.call(op)
            after, last = page["after"], min(last, page["task"]["steps"])
            for event in page["steps"]:
                yield event

    def take_question(self, payload: bytes) -> StoredQuestion | None:
        """The first such question that no call has had. It is answered, or was open when this run began."""
        for at, each in enumerate(self._questions):
            if each.event.payload == payload:
                self._guard.reach(each.event.n)
                return self._questions.pop(at)
        return None

    async def after_open_question(self) -> None:
        """A new question would replace the open one, which a person may be reading.

        Another branch of the handler may still ask that.
        """
        end = time.monotonic() + _OPEN_QUESTION_WAIT
        while any(each.answer is None for each in self._questions) and time.monotonic() < end:
            await self._attempt.act(asyncio.sleep(HOP))

    def drop_answers(self, numbers: Sequence[int]) -> None:
        for n in numbers:
            self._guard.reach(n)
        self._questions = [each for each in self._questions if each.event.n not in numbers]

    def passed(self, wait: Wait) -> None:
        """The handler has got past a wait. Results come in order, so it has had all earlier ones."""
        if _is_among(self._catch_up_points, wait):
            self.is_behind = False

    def passed_checkpoint(self, n: float, name: str) -> None:
        # A worker that drains suspends a task before a step, with a wait of this form.
        self.passed(Wait("worker", name))
        if n > self._catch_up_at:
            self.is_behind = False

    def ran_step(self) -> None:
        """A new step was stored, so the handler may have taken a path without the catch-up point.

        A resumed run with checkpoints left stays behind: a deploy has probably inserted the step before them.
        """
        self.answers.confirm()
        if not self._is_resumed or not self.checkpoints:
            self.is_behind = False


def _is_hand_over(waits: list[Event]) -> bool:
    """The broker has taken the task from a worker that could not continue it. The handler has not acted."""
    return [(wait["for"], wait.get("name")) for wait in waits] == [("worker", None)]


def _is_among(stored: list[Event], wait: Wait) -> bool:
    key, value = ("n", wait.n) if wait.kind in ("answer", "note") else ("name", wait.name)
    return any(each["for"] == wait.kind and each.get(key) == value for each in stored)
