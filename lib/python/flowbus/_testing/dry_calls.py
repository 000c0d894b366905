"""Stands in for the calls of a dry run. It shows the task as its next run would find it, and only reads.

A call that would begin something new is *parked*: it waits for the end of the dry run.
"""

from __future__ import annotations

import math
import time
from collections.abc import Awaitable, Callable
from typing import NoReturn, Protocol

from .._connection.line import Event
from .._ground.content import Content
from .._ground.threads import R
from .._tasks.asking.handles import ENDS
from .._tasks.base.stops import is_stopped
from .._tasks.base.task_calls import PATIENCE, TaskCalls
from .._tasks.durable.actions import key_of_child
from .._tasks.durable.durable import Durable
from .._tasks.durable.history import BUS

_PARKED = {
    "question": "a new question",
    "unanswered": "the timeout of a question",
    "quota": "a call under a quota",
}


class Parking(Protocol):
    """What the calls use of their `DryRun`."""

    replay: Durable

    async def park(self, what: str | None) -> NoReturn: ...

    async def reading(self, read: Awaitable[R]) -> R: ...


class DryCalls(TaskCalls):
    def __init__(self, real: TaskCalls, stored: Event, run: Parking) -> None:
        super().__init__(real.line)
        self._real, self._run = real, run
        # A running task goes on meanwhile, but the dry run sees no event behind this one.
        self._last_stored: int = stored["steps"]
        attempts = max(stored["attempts"], 1)
        fields = {"from": BUS, "at": time.time() * 1000, "attempt": attempts, "data": stored["error"]}
        kinds = ["retry", "begin"] if is_stopped(stored) else ["resumed"]
        # These events would precede the next run.
        self._added = [fields | {"kind": kind, "n": n} for n, kind in enumerate(kinds, stored["steps"] + 1)]
        self._last_event = self._last_stored + len(kinds)
        running = {
            "state": "working",
            "error": None,
            "endedAt": None,
            "deadlineAt": None,
            "updatedAt": fields["at"],
        }
        self.record: Event = stored | running | {"attempts": attempts, "steps": self._last_event}
        self.has_waited = False
        """Whether the handler has come to a wait for an answer, a note or a subtask."""

    async def call(
        self,
        op: Event,
        content: Content | None = None,
        *,
        patience: float = math.inf,
        began: float = 0.0,
        each: Callable[[Event], bool] | None = None,
    ) -> Event:
        if op["op"] in ("task", "onCancel"):
            return await self._find_child(op)
        if op["op"] == "tasks":  # A handler lists only its earlier turns.
            return await self._inspect(op | self._behalf)
        if op["op"] not in ("read", "step") or op.get("kind") in _PARKED:
            await self._run.park(_PARKED.get(op.get("kind") or op["op"], "a change of its links"))
        is_own = op["task"] == self.record["address"]
        if op["op"] == "step":
            self._last_event += 1
            return (
                {"task": self.record, "n": self._last_event} if is_own else await self._record_of(op["task"])
            )
        page = await (self._read_own(op) if is_own else self._read(op))
        if each is not None:
            each(page)
        has_news = page["steps"] or page["after"] < page["task"]["steps"] or page["task"]["state"] in ENDS
        if op.get("wait") and not has_news:
            self.has_waited = True
            await self._run.park(None)
        return page

    async def _find_child(self, op: Event) -> Event:
        """The broker would answer with the child that an earlier run has submitted."""
        history, kind = self._run.replay.history, "subtask" if op["op"] == "task" else "clean-up"
        to = f"agent:{op['to']}" if isinstance(op["to"], str) else f"capability:{op['to']['capability']}"
        if op["id"] not in history.children[kind]:
            await self._run.park(f"a new {kind} for {to}")
        child = history.actions[key_of_child(kind, op["id"])]
        if child.subtask is None:
            return {"task": self.record}
        answer = await self._record_of(child.subtask)
        if child.n < history.retried_at and answer["task"]["state"] == "failed":
            await self._run.park(f"the retry of a subtask for {to}")
        return answer

    async def _record_of(self, task: str) -> Event:
        return await self._read({"task": task, "only": []})

    async def _read_own(self, op: Event) -> Event:
        after, last = op.get("after", 0), self._last_stored
        page: Event = await self._read(op) if after < last else {"steps": [], "after": last}
        if page["after"] < last:
            return page | {"task": self.record}
        events = [event for event in page["steps"] if event["n"] <= last]
        events += [
            event for event in self._added if event["n"] > after and event["kind"] in op.get("only", ())
        ]
        return {"task": self.record, "steps": events, "after": self.record["steps"]}

    async def _read(self, op: Event) -> Event:
        names = ("task", "createdAt", "after", "only", "input", "history")
        return await self._inspect({"op": "read"} | {name: op[name] for name in names if name in op})

    async def _inspect(self, op: Event) -> Event:
        return await self._run.reading(self._real.call(op | {"inspect": True}, patience=PATIENCE))
