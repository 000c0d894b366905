"""Reads the results of a durable handler's earlier runs, and knows how far this run has caught up."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Iterable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from ._answer_log import AnswerLog, Outage
from ._checkpoint_names import (
    BOOKKEEPING,
    CHECKED,
    DIVERGED,
    ENDED,
    ENTERED,
    FINDINGS,
    FORGET,
    MODEL,
    ON_CANCEL,
    PROMPT,
    REUSED,
    TEXT,
    TOOL_STEP,
    USED,
)
from ._guard import ReplayGuard
from ._handles import Step, step_of
from ._idleness import HOP, Wait
from ._line import Event
from ._recoveries import Recoveries
from ._stops import is_stop
from ._wait_ends import WaitEnds

if TYPE_CHECKING:
    from ._attempt import Attempt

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
    step: Step
    answer: Event | None = None


@dataclass
class Effect:
    """Effects of one name are twins: they differ only in their input."""

    name: str
    subtask: str | None = None
    """The address of a subtask, until it is known not to have failed."""


def effect_of_tool(tool: str) -> str:
    return f"the tool {tool}"


def effect_of_child(kind: str, to: str) -> str:
    return f"a {kind} for {to}"


def name_of_question(payload: bytes) -> str:
    """Its name among `Recoveries.failures`."""
    return f"@question {hash(payload)}"


class History:
    def __init__(self, attempt: Attempt, guard: ReplayGuard) -> None:
        self.checkpoints: dict[str, Event] = {}
        """Those of the steps that no call of this run has had."""
        self.skipped: dict[str, Event] = {}
        """The steps that this run need not run."""
        self.known: set[str] = set()
        """The names of all stored steps, also of failed ones that run again."""
        self.entered: dict[str, int] = {}
        """By the name of a step: the number of its checkpoint `ENTERED`."""
        self.used: dict[str, Event] = {}
        self.missing_text: dict[str, str] = {}
        """By step: the text of those that ended after the catch-up point, until it is written again."""
        self.children: dict[str, dict[str, int]] = {"subtask": {}, "clean-up": {}}
        """The numbers of their steps, by their ids."""
        self.answers = AnswerLog()
        self.recoveries = Recoveries(guard)
        self.effects: dict[int, Effect] = {}
        """The finished tools, the subtasks and the clean-ups, by the numbers of their events."""
        self.ends = WaitEnds()
        self.prompts: list[Event] = []
        """The checkpoints of `keep_prompts`, until `PromptStore` has read them."""
        self.checked: dict[str, Event] = {}
        """The checkpoints `CHECKED` by name, also those before a fresh retry."""
        self.fresh_at = 0
        """The number of the last fresh retry."""
        self.is_behind = False
        """Text and progress are dropped meanwhile."""
        self._attempt, self._guard = attempt, guard
        self._questions: list[StoredQuestion] = []
        # The last checkpoint, or the waits of the last suspension. Followers have the text up to there.
        self._catch_up_points: list[Event] = []
        self._catch_up_at = 0
        # The last suspension in which the handler has waited for something.
        self._suspension: Event | None = None
        # The question that has timed out, unless the handler has got further since.
        self._timed_out: StoredQuestion | None = None
        # The value of `DIVERGED`, until the next retry.
        self._doubted = 0
        # When the handler last began an action that has succeeded (ms since the epoch).
        self._action_began_at = 0

    @property
    def _is_resumed(self) -> bool:
        return bool(self._guard.runs) and self._guard.runs[-1]["kind"] == "resumed"

    async def content_of(self, event: Event) -> Step:
        return await step_of(self._attempt.calls.line, self._attempt.record["address"], event)

    async def _value_of(self, event: Event) -> Any:
        return (await self.content_of(event)).json()["value"]

    async def load(self) -> None:
        record = self._attempt.record
        text: Event | None = None
        texts: list[tuple[Event, Event]] = []
        async for event in self._events(_KINDS, record["steps"]):
            name: str = event.get("checkpoint", {}).get("name", "")
            if await self._apply_bookkeeping(name, event):
                continue
            if self._timed_out is not None and _is_past_timeout(event, self._timed_out):
                self._timed_out = None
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
        self._ask_again(lambda each: not each.answer and each.step.n != record["question"])
        self.skipped, self.is_behind = dict(self.checkpoints), bool(self._catch_up_points)
        if self._is_resumed:
            return
        if self.is_behind:
            await self._write_text_again()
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
        elif name == DIVERGED:
            self._doubted = await self._value_of(event)
        elif name == ON_CANCEL and event["from"] == BUS:
            self._apply_child("clean-up", event)
        elif name == FINDINGS:
            for finding in await self._value_of(event):
                self._apply_finding(event["n"], *finding)
        elif name.startswith(CHECKED):
            self.checked[name] = event
        elif name.startswith(PROMPT):
            self.prompts.append(event)
        elif name.startswith(REUSED):
            self.answers.reuses.update(await self._value_of(event))
        else:
            return False
        return True

    def _apply_finding(self, n: int, kind: str, subject: Any, detail: Any = None) -> None:
        if kind == "contested":
            self.answers.contested[subject] = detail
        elif kind == "waived":
            self.answers.waived.add(subject)
        elif kind == "uncaught":
            self._redo(subject, n)
        elif kind == "outage":
            self.answers.outages[subject] = Outage(n, detail)
        elif kind == "kept":
            self.recoveries.kept[subject] = n
        elif kind == "resent":
            self.recoveries.add(subject, 0)

    def _apply_child(self, kind: str, event: Event) -> None:
        n, link = event["n"], event["data"]
        self.children[kind][link["id"]] = n
        self.effects[n] = Effect(
            effect_of_child(kind, link["to"]), link["address"] if kind == "subtask" else None
        )
        self._guard.unmet.add(n)

    def _apply_step(self, name: str, event: Event) -> None:
        n, checkpoint = event["n"], event["checkpoint"]
        self.checkpoints[name] = event
        self.known.add(name)
        self._guard.unmet.add(n)
        self._guard.unmet.discard(self.recoveries.failures.get(name, 0))
        if "threw" in checkpoint:
            return
        if found := TOOL_STEP.fullmatch(name):
            self.effects[n] = Effect(effect_of_tool(found["tool"]))
        if "midText" not in checkpoint:
            self._catch_up_points, self._catch_up_at = [{"for": "worker", "name": name}], n

    async def has_advanced(self) -> bool:
        """Whether this run has stored a model's answer, a successful step, a subtask or a question."""
        op = {"op": "read", **(self._attempt.parent or {}), "only": _KINDS}
        page: Event = {"after": self._attempt.record["steps"]}
        while True:
            page = await self._attempt.calls.call(op | {"after": page["after"]})
            if (found := any(map(_is_advance, page["steps"]))) or page["after"] >= page["task"]["steps"]:
                return found

    def _apply(self, name: str, event: Event) -> None:
        kind, n = event["kind"], event["n"]
        if name.startswith(MODEL):
            self._guard.answers.append(n)
            return self.answers.add(name, event)
        if _is_advance(event):
            began = event["at"] - event.get("checkpoint", {}).get("ms", 0)
            self._action_began_at = max(self._action_began_at, began)
            self.answers.confirm()
            self._guard.last_action = n
            self._guard.unmet.add(n)
        if kind in ("begin", "resumed"):
            self._guard.runs.append(event)
        elif kind == "checkpoint":
            self._apply_step(name, event)
        elif kind == "suspended":
            self._catch_up_points, self._catch_up_at = event["data"]["waits"], n
            # A drain is nothing that the handler has done.
            if any(wait["for"] != "worker" for wait in self._catch_up_points):
                self._suspension, self._guard.last_action = event, n
        elif kind == "child":
            self._apply_child("subtask", event)
        elif kind == "answer" and self._questions:
            self._questions[-1].answer = event
            if event["from"] == BUS:
                self._timed_out = self._questions[-1]
        elif kind == "later" or (kind == "interrupted" and event["data"]["cause"] != "lost"):
            self._forget_failures(n)  # After a crash the handler must take the same branches again.
        elif kind == "retry":
            self._apply_retry(event)

    def _apply_retry(self, event: Event) -> None:
        if is_stop(event["data"]):
            # The task resumes on its old path. Only a failure of the stopped run may be due to the deploy.
            self._redo_failures(event["n"], self._guard.runs[-1]["n"])
        else:
            self._forget_failures(event["n"])
            # A task that has failed for want of an answer must ask again.
            self._ask_again(lambda each: each.answer is not None and each.answer["from"] == BUS)
        if self._doubted:
            self.answers.overruled_at, self.answers.overruled_answer = event["n"], self._doubted
            self.answers.drop_after(max(self._guard.last_action, self._guard.runs[-1]["n"]))
            self._doubted = 0
        if event["data"].get("fresh"):
            self.checkpoints, self.known, self.used, self._questions = {}, set(), {}, []
            self.answers, self.ends, self._catch_up_points = AnswerLog(), WaitEnds(), []
            self.recoveries, self._guard.unmet = Recoveries(self._guard), set()
            self.fresh_at, self.entered, self.children["clean-up"] = event["n"], {}, {}

    def _forget_failures(self, n: int) -> None:
        """They may be what has ended the attempt at step `n`, so the next one tries again."""
        self.answers.failed_at = n
        self._redo_failures(n, 0)
        self._ask_again(lambda each: each is self._timed_out)

    def _redo_failures(self, n: int, after: int) -> None:
        # A model that has got the error of a tool may have called that tool again. Durations are rounded.
        answers = self.answers.stored.values()
        acted_on = max((each["n"] for each in answers if each["at"] <= self._action_began_at + 1), default=0)
        for name, old in list(self.checkpoints.items()):
            if old["n"] > after and not (old["n"] < acted_on and TOOL_STEP.fullmatch(name)):
                self._redo(name, n)

    def _redo(self, name: str, n: int) -> None:
        """If the step has failed, it runs again after event `n`."""
        if name in self.checkpoints and "threw" in self.checkpoints[name]["checkpoint"]:
            self.recoveries.add(name, self.checkpoints.pop(name)["n"])
            self.answers.redone_at = n

    def _ask_again(self, is_meant: Callable[[StoredQuestion], bool]) -> None:
        for each in filter(is_meant, self._questions):
            self.answers.redone_at = max(self.answers.redone_at, self.answers.failed_at, each.step.n)
            self.recoveries.add(name_of_question(each.step.payload), each.step.n)
        self._questions = [each for each in self._questions if not is_meant(each)]

    def _apply_used(self, used: Event) -> None:
        if used["step"] is None:  # `on_question` is never replayed.
            self.drop_answers(used["answers"])
        else:
            self.used[used["step"]] = used

    async def _write_text_again(self) -> None:
        """Followers drop their text at a `begin`, and the steps that wrote it will not run again."""
        texts: list[str] = []
        async for event in self._events(["begin", "text"], self._catch_up_at):
            if event["n"] <= self._catch_up_at and event["kind"] == "text":
                texts.append((await self.content_of(event)).text())
            elif event["n"] <= self._catch_up_at:
                texts = []
        await self._attempt.writer.write("".join(texts))

    async def _load_missing_text(self, texts: list[tuple[Event, Event]]) -> None:
        """Takes pairs of a checkpoint and its `TEXT`."""
        for event, text in texts:
            name = event["checkpoint"]["name"]
            if event["n"] > self._catch_up_at and self.checkpoints.get(name) is event:
                stored = await self._value_of(text)
                for included in stored["inner"]:
                    self.missing_text.pop(included, None)
                self.missing_text[name] = stored["text"]

    async def _events(self, kinds: list[str], last: int) -> AsyncIterator[Event]:
        after = 0
        while after < last:
            op = {"op": "read", **(self._attempt.parent or {}), "after": after, "only": kinds}
            page = await self._attempt.calls.call(op)
            after = page["after"]
            for event in page["steps"]:
                yield event

    def take_question(self, payload: bytes) -> StoredQuestion | None:
        """The first such question that no call has had. It is answered, or was open when this run began."""
        for at, each in enumerate(self._questions):
            if each.step.payload == payload:
                self._guard.reach(each.step.n)
                return self._questions.pop(at)
        return None

    async def after_open_question(self) -> None:
        """A new question would replace the open one, which a person may be reading.

        Another branch of the handler may still ask that.
        """
        end = time.monotonic() + _OPEN_QUESTION_WAIT
        while any(each.answer is None for each in self._questions) and time.monotonic() < end:
            await self._attempt.act(asyncio.sleep(HOP))

    def drop_answers(self, numbers: Iterable[int]) -> None:
        self._questions = [each for each in self._questions if each.step.n not in numbers]

    def passed(self, wait: Wait) -> None:
        """The handler has got past a wait. Results come in order, so it has had all earlier ones."""
        if _is_among(self._catch_up_points, wait):
            self.is_behind = False
        if self._suspension and _is_among(self._suspension["data"]["waits"], wait):
            self._guard.reach(self._suspension["n"])

    def passed_checkpoint(self, event: Event) -> None:
        # A worker that drains suspends a task before a step, with a wait of this form.
        self.passed(Wait("worker", event["checkpoint"]["name"]))
        if event["n"] > self._catch_up_at:
            self.is_behind = False

    def ran_step(self) -> None:
        """A new step was stored, so the handler may have taken a path without the catch-up point.

        A resumed run with checkpoints left stays behind: a deploy has probably inserted the step before them.
        """
        if not self._is_resumed or not self.checkpoints:
            self.is_behind = False


def _is_among(stored: list[Event], wait: Wait) -> bool:
    key, value = ("n", wait.n) if wait.kind in ("answer", "note") else ("name", wait.name)
    return any(each["for"] == wait.kind and each.get(key) == value for each in stored)


def _is_advance(event: Event) -> bool:
    if (checkpoint := event.get("checkpoint")) is None:
        return event["kind"] in ("child", "question")
    return "threw" not in checkpoint and not checkpoint["name"].startswith(BOOKKEEPING)


def _is_past_timeout(event: Event, question: StoredQuestion) -> bool:
    """Whether the handler went on after the timeout. One that is suspended for the answer did not."""
    if event["kind"] != "suspended":
        return event["kind"] in ("question", "checkpoint")
    return not any((w["for"], w.get("n")) == ("answer", question.step.n) for w in event["data"]["waits"])
