"""The subtasks and clean-ups of a replay handler, as a replay meets them."""

from __future__ import annotations

import contextlib
import itertools
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from typing import Any

from ..._connection.line import Event
from ..._ground.content import Content
from ..._ground.threads import R
from ..asking.handles import ENDS, TaskHandle, input_in, name_of_end, time_of_end
from ..base.stops import is_stopped
from .actions import Action, effect_of_child, key_of_child
from .host import read_child
from .idleness import Wait
from .replay import Replay
from .scopes import Scope, Try
from .sketches import Sketch, compare_inputs, sketch_of_input

Submit = Callable[[], Coroutine[Any, Any, Event]]


class Children:
    def __init__(self, replay: Replay) -> None:
        self._replay, self._history, self._attempt = replay, replay.history, replay.attempt
        # Both by the stem of an id: the next counts, and those that a step's next try takes again.
        self._counts: defaultdict[str, Iterator[int]] = defaultdict(lambda: itertools.count(1))
        self._free: defaultdict[str, list[int]] = defaultdict(list)
        self._in_steps: dict[str, TaskHandle] = {}
        # By id: the subtasks that have failed before a manual retry, each with the place of its failure.
        # To submit one would run it again.
        self._failed: dict[str, tuple[float, Submit]] = {}

    def id_of(self, kind: str, stems: list[str]) -> str:
        """Numbers the children with one target and payload. Those of a skipped step keep their numbers.

        A task may outlast the rotation of a key, so each key gives a stem.
        """
        free = self._free[stems[0]]
        while True:
            count = free.pop(0) if free else next(self._counts[stems[0]])
            ids = [f"{stem}-{count}" for stem in stems]
            id = next(filter(self._history.children[kind].__contains__, ids), ids[0])
            if key_of_child(kind, id) not in self._history.skipped:
                break

        def find_again() -> None:
            if id not in self._in_steps or self._in_steps[id].state not in ("failed", "cancelled"):
                free.append(count)

        self._replay.before_next_try(find_again)
        return id

    async def add(self, kind: str, to: str, id: str, input: Content, submit: Submit) -> Event:
        """A child of an earlier run is found at once. A new one may have to wait long."""
        replay, history = self._replay, self._history
        key, effect = key_of_child(kind, id), effect_of_child(kind, to)
        replay.check_caller("task.subtask()" if kind == "subtask" else "task.on_cancel()")
        replay.begin(key, is_new=id not in history.children[kind])
        history.reach([key])
        if id in history.children[kind]:
            return await self._attempt.change(self._find(id, history.actions[key], submit))
        with replay.idleness.count("working"):
            await replay.guard.before_effect(effect, effect, lambda action: self._compare(action, input))
            replay.bookkeeping.mark_rules()
            await replay.before_new(effect)
            history.answers.confirm()
            return await self._attempt.work(submit())

    async def _compare(self, child: Action, input: Content) -> str:
        """The input of a clean-up cannot be read before it is submitted."""
        if child.subtask is None:
            return ""
        calls, parent = self._attempt.calls, self._attempt.parent
        read = {"op": "read", "task": child.subtask, "input": True, "history": True, "parent": parent}
        before = await input_in(calls.line, await calls.call(read))
        return compare_inputs(_sketch_of(before), _sketch_of(input), "another id")

    async def _find(self, id: str, child: Action, submit: Submit) -> Event:
        history, failures = self._history, self._replay.failures
        is_retried = child.subtask and history.fresh_at < child.n < history.retried_at
        record = await read_child(self._attempt, child.subtask) if is_retried else None
        if record and record["state"] == "failed" and not is_stopped(record):
            # The parent stores no failure of a subtask, so that has the place of the last action before it.
            n = max([child.n, *(one.n for one in history.actions.values() if one.at < time_of_end(record))])
            failures.later_runs[n] |= failures.later_runs[child.n]
            if failures.dependent_of(n):
                self._failed[id] = n, submit
                return {"task": record}
        return await submit()

    def note_handle(self, child: TaskHandle, *, listens: bool) -> None:
        """A subtask inside a step is an action for the step's next try."""
        replay, key = self._replay, key_of_child("subtask", child.id)
        replay.idleness.replay_cost += 1
        if listens:
            replay.idleness.listening[child] = 0
        if replay.steps:
            self._in_steps[child.id], effect = child, effect_of_child("subtask", child._record["to"])
            action = Action(key, replay.order.between(), time.time() * 1000, effect, child.address)
            self._history.late.apply_own(self._history.actions.setdefault(key, action))

    async def before_wait(self, child: TaskHandle) -> None:
        """The first wait for a subtask that has failed decides whether it runs again."""
        if child.id in self._failed:
            n, submit = self._failed.pop(child.id)
            if not await self._replay.failures.raises_again(n):
                with self._replay.idleness.count("working"):
                    await self._replay.before_new()
                    child._see((await self._attempt.work(submit()))["task"])
                child._listen()

    async def wait(self, child: TaskHandle, result: Coroutine[Any, Any, R]) -> R:
        replay, wait = self._replay, Wait("subtask", child.address, child=child)
        with replay.fetching() if child.state in ENDS else contextlib.nullcontext():
            value = await replay.idleness.wait(wait, result)
        if child.state == "failed" and (began := self._history.children["subtask"].get(child.id)):
            replay.failures.raised_again(began)
        await replay.ended(wait, name_of_end(child._record), time_of_end(child._record))
        return value

    async def answer(self, child: TaskHandle, question: int, on_question: Callable[[], Awaitable[R]]) -> R:
        replay = self._replay
        replay.idleness.listening[child] = question
        with replay.idleness.count("answering"):
            with (scope := Scope(None)).entered(Try(replay)):
                answer = await on_question()
            if scope.has_used:
                await self._attempt.work(replay.store_used(scope))
            return answer


def _sketch_of(input: Content) -> Sketch:
    if input.encoding == "json":
        return sketch_of_input(input.json())
    return sketch_of_input(input.text() if input.encoding == "text" else input.payload.decode("latin-1"))
