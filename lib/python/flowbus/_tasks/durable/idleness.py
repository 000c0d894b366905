"""Knows when a durable handler does nothing but wait. It runs on the line's loop.

The handler's slot is free then, and its timeout pauses. After a while the task is suspended. A wait inside
a step keeps the worker, because the step's function would run again from its start.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import time
from collections import Counter
from collections.abc import Callable, Coroutine, Iterator
from dataclasses import dataclass
from typing import Any, Literal

from ..._connection.line import Event
from ..._errors import FlowbusError
from ..._ground import checks as check
from ..._ground.content import dumps
from ..._ground.threads import R
from ..asking.handles import ENDS, TaskHandle
from .branches import Branches
from .run import HOP, Run

# A long replay costs more. So the handler stays longer (s) for each checkpoint and subtask, up to a limit.
_EXTRA_PER_CHECKPOINT = 0.05
_MOST_EXTRA = 60.0
# The pause (s) while a subtask's result or question is on its way to the handler.
_NEWS_PAUSE = 0.05
# A branch that has had a result makes its next call within this time (s), also on a busy machine.
_BETWEEN_CALLS = 2
_MOST_WAITS = 256
_MARGIN = 4096


@dataclass(eq=False)
class Wait:
    """One wait of a suspended task. `until` is when it ends by itself, as `time.time()` counts."""

    kind: Literal["answer", "note", "subtask", "time", "worker", "promise"]
    name: str | None = None
    n: int | None = None
    until: float = math.inf
    child: TaskHandle | None = None


class Idleness:
    def __init__(
        self,
        run: Run,
        branches: Branches,
        suspend_after: float,
        is_leaving: Callable[[], bool],
        before_suspension: Callable[[], None],
    ) -> None:
        self.replay_cost = 0
        """The checkpoints and subtasks that a replay would have to read."""
        self.listening: dict[TaskHandle, int] = {}
        """The subtasks with `on_question`, each with the number of the last question that it has had."""
        self.is_leaving = is_leaving
        self._before_suspension = before_suspension
        self._run, self._branches, self._suspend_after = run, branches, suspend_after
        self._attempt, self._line = run.attempt, run.attempt.calls.line
        self._branches_until = 0.0
        self._waits: set[Wait] = set()
        self.counts: Counter[str] = Counter()
        self._timer: asyncio.TimerHandle | None = None
        self._end_rest = asyncio.Event()
        self._resting: asyncio.Task[None] | None = None

    @contextlib.contextmanager
    def count(self, what: Literal["working", "answering", "following"]) -> Iterator[None]:
        """A running `on_question` is work, unless it has passed its question up.

        A loop over a subtask's events cannot be resumed in its middle, so it prevents a suspension.
        """
        steps = self._run.steps[-1:] if what == "working" else []
        for scope in steps:
            scope.working += 1
        self.counts[what] += 1
        self.changed()
        try:
            with self._branches.call_of_branch():
                yield
        finally:
            for scope in steps:
                scope.working -= 1
            self.counts[what] -= 1
            self.changed()

    async def get_slot(self) -> None:
        """Call this while the handler counts as working."""
        if self._resting is not None and not self._resting.done():
            await asyncio.wait([self._resting])

    async def wait(self, what: Wait, work: Coroutine[Any, Any, R]) -> R:
        steps = self._run.steps
        for scope in steps:
            scope.waits += 1
        self._waits.add(what)
        self.changed()
        try:
            with self._branches.call_of_branch():
                value = await self._attempt.act(work)
        finally:
            for scope in steps:
                scope.waits -= 1
            self._waits.discard(what)
            self.changed()
        # The wait for a slot is work. Otherwise the task could be suspended with news that nobody has seen.
        with self.count("working"):
            await self.get_slot()
        self._branches.note_result()
        return value

    def changed(self) -> None:
        self.stop()
        if self._attempt.ended is None and self._is_idle:
            self._timer = self._line.loop.call_later(HOP, self._rest)
        else:
            self._end_rest.set()

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    @property
    def is_waiting(self) -> bool:
        return bool(self._waits)

    def has_other_work(self, *, own_count: int) -> bool:
        has_any = self.counts["working"] > own_count or self.is_waiting
        if has_any:
            self._branches_until = time.monotonic() + _BETWEEN_CALLS
        return has_any

    def has_branches(self, *, own_count: int) -> bool:
        """The other branches may all be between two calls, on the handler's thread."""
        return self.has_other_work(own_count=own_count) or time.monotonic() < self._branches_until

    @property
    def _is_idle(self) -> bool:
        if not self._waits and not (self.counts["following"] and self.is_leaving()):
            return False
        if self.counts["working"] > sum(scope.waits > 0 for scope in self._run.running):
            return False
        return not self.counts["answering"] or any(wait.kind == "answer" for wait in self._waits)

    def _rest(self) -> None:
        is_in_step = self.counts["working"] > 0
        if self.is_leaving() and not is_in_step:
            return self._suspend_after_cycle()
        if self._resting is None or self._end_rest.is_set():
            self._end_rest = asyncio.Event()
            self._resting = self._line.spawn(self._lend_slot(self._end_rest))
        if is_in_step:
            return
        delay = self._suspend_after + min(_EXTRA_PER_CHECKPOINT * self.replay_cost, _MOST_EXTRA)
        self._timer = self._line.loop.call_later(delay, self._suspend_after_cycle)

    def _suspend_after_cycle(self) -> None:
        """A branch on a blocked loop only seems idle. Nothing would wake the task for it."""
        timer = self._timer

        def go_on() -> None:
            if timer is not None and not timer.cancelled():
                self._timer = self._line.loop.call_later(HOP, self._suspend)

        self._run.after_cycle(go_on)

    async def _lend_slot(self, end: asyncio.Event) -> None:
        with contextlib.suppress(FlowbusError):
            await self._attempt.wait(end.wait(), lambda: True)

    def _suspend(self) -> None:
        waits = self._open_waits()
        if any(_has_news(wait) for wait in waits):
            self._timer = self._line.loop.call_later(_NEWS_PAUSE, self._suspend)
            return
        listed = [check.given(**{"for": wait.kind}, name=wait.name, n=wait.n) for wait in waits]
        fits = len(waits) <= _MOST_WAITS and len(dumps(listed)) <= self._line.welcome["maxPayload"] - _MARGIN
        last: Event
        if fits and not self.counts["following"]:
            left = min(wait.until for wait in waits) - time.time()
            ms = None if left == math.inf else max(0, math.ceil(left * 1000))
            self._before_suspension()
            last = check.given(kind="suspended", waits=listed, ms=ms)
        elif self.is_leaving():
            # The next worker begins the text anew, and so can relay that of a subtask from its start.
            last = {"kind": "later", "ms": 0}
        else:
            return
        self._attempt.stop(
            FlowbusError("TASK_SUSPENDED", "The task only waits, and has left its worker."), last
        )

    def _open_waits(self) -> list[Wait]:
        """A subtask with `on_question` wakes the task even if nobody awaits its result."""
        awaited = {wait.child for wait in self._waits}
        unawaited = [child for child in self.listening if child not in awaited and child.state not in ENDS]
        waits = [*self._waits, *(Wait("subtask", child.address, child=child) for child in unawaited)]
        for wait in waits:
            if wait.child is not None:
                wait.n = self.listening.get(wait.child)
        return waits


def _has_news(wait: Wait) -> bool:
    """Whether a subtask's result or question is on its way to the handler."""
    if wait.child is None:
        return False
    record = wait.child.record
    return record.state in ENDS or (wait.n is not None and (record.question or 0) > wait.n)
