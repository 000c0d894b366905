"""A task as its handler sees it."""

from __future__ import annotations

import asyncio
from typing import Any, NoReturn

from . import _asking
from . import _checks as check
from ._attempt import Attempt, failed_step
from ._content import Content, encode
from ._errors import FlowbusError
from ._handles import BlockingTaskHandle, Step, step_of
from ._line import Event
from ._task_calls import LONGEST_READ
from ._threads import Blocking, blocking, blocking_as, on_line


class Task(Content):
    """A task that this agent works on. The handler's return value is its result.

    A cancel, the deadline and the timeout stop the handler. An `async def` gets `CancelledError`. A plain
    `def` sees `stopped`, and its calls on the task raise TASK_LOST or TIMEOUT.
    """

    def __init__(self, attempt: Attempt, content: Content) -> None:
        self._adopt(content)
        record, job = attempt.record, attempt.job.event
        self.id: str = record.get("id") or job.get("id") or str(job["offset"])
        self.address: str | None = record.get("address")
        """It names the task in the whole cluster. A plain job has none."""
        self.sender: str = record.get("asker") or job["from"]
        self.attempt: int = record.get("attempts") or job["attempt"]
        self.conversation: str | None = record.get("conversation")
        self.headers: dict[str, str] = job.get("headers", {})
        self.traceparent: str | None = job.get("traceparent")
        self._scope = attempt
        self._question_turn = asyncio.Lock()
        self._notes: list[Step] = []
        self._notes_after = 0

    @property
    def stopped(self) -> bool:
        """Whether the work is no longer wanted. A plain `def` should look between its stages."""
        return self._scope.ended is not None

    subtask = _asking.task

    @on_line
    async def progress(self, data: object) -> None:
        """Tells followers how far the work is, in at most 60 KiB. Returns when that is stored."""
        await self._scope.act(self._step("progress", encode(data)))

    @on_line
    async def write(self, text: str) -> None:
        """Adds text of any length to the task's stream. It waits only while much text is unsent."""
        if not isinstance(text, str):
            check.refuse("The text", "a string", text)
        await self._scope.act(self._scope.writer.write(text if self.address else ""))

    @on_line
    async def ask(self, question: object) -> Any:
        """Asks the asker, and returns the answer's `data`. The wait does not count towards the timeout."""
        attempt, content = self._scope, encode(question)
        if self.address is None:
            raise FlowbusError("UNKNOWN_TASK", "A plain job has no asker to answer. Send it with bus.task().")
        async with self._question_turn:
            with attempt.without_clock():
                # A child lends its slot, because its parent may need that for a new attempt first.
                answer = self._answer_to(content)
                return await (
                    attempt.wait(answer, lambda: True) if attempt.record["parent"] else attempt.act(answer)
                )

    @on_line
    async def notes(self, *, wait: float = 0) -> list[Step]:
        """The asker's notes that this attempt has not had yet. It waits `wait` seconds for the first."""
        return await self._scope.act(self._read_notes(check.seconds("wait", wait)))

    @on_line
    async def later(self, seconds: float) -> NoReturn:
        """Stops the handler, and lets the task come again after `seconds`. That uses no attempt."""
        last = {"kind": "later", "ms": max(1, round(check.seconds("seconds", seconds, 0, 86_400) * 1000))}
        reason = FlowbusError("TASK_LOST", f"The handler has put the task off for {seconds:g} s.")
        self._scope.stop(reason, last)
        raise reason.copy()

    @on_line
    async def fail(self, error: Exception | str) -> NoReturn:
        """Stops the handler, and fails the task even if the asker has set `retry`."""
        reason = FlowbusError("TASK_LOST", f"The handler has failed the task: {error}")
        cause = error if isinstance(error, Exception) else Exception(error)
        self._scope.stop(reason, failed_step(cause, self._scope.calls.line.keys) | {"final": True})
        raise reason.copy()

    async def _step(self, kind: str, content: Content) -> Event:
        # A step that is given up halfway would lose the text before it.
        return await asyncio.shield(self._scope.writer.step({"kind": kind}, content)) if self.address else {}

    async def _read(self, kind: str, after: int, wait: float) -> tuple[list[Step], Event]:
        calls = self._scope.calls
        page = await calls.read({**(self._scope.parent or {}), "after": after, "only": [kind]}, wait)
        return [await step_of(calls.line, page["task"]["address"], event) for event in page["steps"]], page

    async def _answer_to(self, question: Content) -> Any:
        after = (await self._step("question", question))["n"]
        while True:
            answers, page = await self._read("answer", after, LONGEST_READ)
            if answers:
                return answers[0].data
            after = page["after"]

    async def _read_notes(self, wait: float) -> list[Step]:
        now = asyncio.get_running_loop().time
        end = now() + wait
        while self.address is not None:
            left = 0 if self._notes else min(max(end - now(), 0), LONGEST_READ)
            notes, page = await self._read("note", self._notes_after, left)
            self._notes += [note for note in notes if note.n > self._notes_after]
            self._notes_after = max(self._notes_after, page["after"])
            if page["after"] >= page["task"]["steps"] and (self._notes or now() >= end):
                break
        notes, self._notes = self._notes, []
        return notes


class BlockingTask(Blocking[Task]):
    """`flowbus.Task` with methods that block. A plain `def` handler gets this form."""

    id: str
    address: str | None
    sender: str
    attempt: int
    conversation: str | None
    headers: dict[str, str]
    stopped: bool
    encrypted: bool
    payload: bytes
    data: Any

    progress = blocking(Task.progress)
    write = blocking(Task.write)
    ask = blocking(Task.ask)
    notes = blocking(Task.notes)
    later = blocking(Task.later)
    fail = blocking(Task.fail)
    subtask = blocking_as(BlockingTaskHandle, Task.subtask)
