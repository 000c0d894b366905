"""Puts the parts of a replay together, and stores its checkpoints. All of it runs on the line's loop."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Awaitable, Callable, Iterable

from ..._connection.line import Event
from ..._errors import FlowbusError
from ..._ground.checkpoint_names import AWAITED, REWRITE, TEXT, USED
from ..._ground.content import Content
from ..._ground.encryption import Unencrypted
from ..._ground.threads import caller_loop, shielded
from .bookkeeping import Bookkeeping
from .branches import Branches
from .checkpoints import encode_value
from .failures import Failures
from .guard import ReplayGuard
from .history import History
from .host import Host
from .idleness import Idleness, Wait
from .old_events import OldEvents
from .order import NEW, UNPLACED
from .races import Races
from .run import HOP, Run
from .scopes import Scope
from .step_text import Cut, RunText, StepText, without_cuts

# How long (s) a handler that has raised waits for its running steps.
_LAST_STEPS_WAIT = 60


class Replay(Run):
    def __init__(self, attempt: Host, suspend_after: float, is_leaving: Callable[[], bool]) -> None:
        super().__init__(attempt)
        old = OldEvents()
        self.branches = Branches(self)
        self.idleness = Idleness(self, self.branches, suspend_after, is_leaving, self._before_suspension)
        self.guard: ReplayGuard = ReplayGuard(self, old, lambda: self.failures.is_withholding)
        self.failures: Failures = Failures(self, old, self.guard, self.idleness)
        self.history = History(attempt, old, self.guard, self.failures)
        self.races = Races(self, self.branches, self.idleness, self.guard, self.history.late)
        self.bookkeeping = Bookkeeping(attempt, self.history, self.failures)
        self.link_secrets: set[bytes] = set()
        """The secrets of the links that this run has made. They must stay out of the journal."""
        self.last_note_used = 0
        """The last note that a replayed step had taken."""
        self.names: set[str] = set()
        self.writing: set[Scope] = set()
        """Those of them that have written text."""
        self.has_called_model = self.has_model_text = False
        """Both outside steps. Another attempt may send another request, and so write other text."""
        # Text can overtake a checkpoint in the writer, which would make its `midText` wrong.
        self.text_lock = asyncio.Lock()
        self._text = RunText()
        self._is_first_run = True
        self._has_raised = False

    async def load(self) -> None:
        history = self.history
        self._is_first_run = self.attempt.record["steps"] <= 1
        if not self._is_first_run:
            await history.load()
            numbers = [
                each["n"] for each in (*history.checkpoints.values(), *history.answers.stored.values())
            ]
            self.order.stored = sorted([*numbers, *history.ends.places.values()])
            kept = {*numbers, *self.guard.unmet}
            late = history.late
            late.stored = {key: each for key, each in late.stored.items() if each.action.n in kept}
            self.races.restore([each for each in late.stored.values() if each.step is None])

    def stop(self) -> None:
        for part in (self.idleness, self.order, self.failures):
            part.stop()

    def begin(self, key: str, *, is_new: bool) -> None:
        """The caller begins the action with this key."""
        self.races.note_start(key, is_new=is_new)
        for scope in self.around:
            scope.actions.append(key)
        if self.is_left_behind:
            self.bookkeeping.store_soon(USED, {"step": None, "answers": [], "actions": [key]})

    @property
    def is_silent(self) -> bool:
        """Followers have had the text and the progress that a replay repeats. A running step is no repeat."""
        return self.history.is_behind and not self.running

    @property
    def begins_no_step(self) -> bool:
        """A step inside a running one must begin. A plain `def` may use threads, which inherit no scopes."""
        is_inside = any(scope.step for scope in (self.around if caller_loop() else self.running))
        return (self._has_raised or self.idleness.is_leaving()) and not is_inside

    async def until_result_due(self, place: float, among_late: float | None = None) -> None:
        """Returns when the result with this place may go to the handler. The caller counts as working."""
        await self.races.let_pass(place if among_late is None else among_late)
        await self.attempt.act(self.order.until_due(place))
        self.branches.note_result()

    async def ended(self, wait: Wait, key: str, at: float) -> None:
        """A wait has ended at this time (ms since the epoch). Returns when the handler may see that.

        `key` tells the wait from the others of its kind. It is stored if other things were open, because the
        handler may then depend on which has ended first.
        """
        ends, late, name = self.history.ends, self.history.late, f"{wait.kind} {key}"
        if not self.steps and (not self._is_first_run or self.idleness.has_branches(own_count=0)):
            with self.idleness.count("working"):
                await self.until_result_due(ends.places.get(name, UNPLACED + at), late.place_of_wait(name))
                if name not in ends.places and self.idleness.has_branches(own_count=1):
                    ends.add(name, self.order.last)
        elif self.steps:
            await self.races.let_pass_in_steps(late.place_of_wait(name))
        late.note_wait_end(name)
        self.history.passed(wait)

    async def stored(self, n: int, *, is_slow: bool = False) -> None:
        """A new checkpoint is safe. On its way to the handler's thread, its result must not be overtaken."""
        if self.idleness.has_other_work(own_count=1):
            await self.attempt.work(self.order.until_due(n, is_slow=is_slow))
        else:
            self.order.note(n)

    async def before_new(self, action: str | None = None) -> None:
        """The handler is about to do what no earlier run has done. The caller counts as working.

        It comes after all stored results. Unless it only calls a model, it names its `action`, which must not
        take the place of what has followed a stored error.
        """
        if not self._is_first_run or self.steps:
            await self.until_result_due(NEW)
        if action is not None:
            reason = f"After a caught error, the handler takes another path, to {action}."
            await self.guard.hold(self.failures.action_behind_fork, reason)
            for scope in self.steps:
                self.bookkeeping.enter(scope.step or "")
        await self.flush()

    async def flush(self) -> None:
        if self.bookkeeping.is_due:
            self.bookkeeping.flush()
            await self.attempt.act(self.bookkeeping.until_stored())

    async def leave_at(self, name: str | None) -> None:
        """Waits for the end of this run. The next one goes on at `name`."""
        await self.idleness.wait(Wait("worker", name), asyncio.Event().wait())

    async def write(self, text: str, finished: Scope | None = None) -> None:
        """Writes the text of a step that runs, or that of the step `finished`, which does not."""
        async with self.text_lock:
            writer, texts = self.attempt.writer, []
            text = await writer.write(text)
            self.writing.update(steps := self.steps)
            for scope in steps if finished is None else [*steps, finished]:
                scope.text = scope.text or StepText()
                texts.append(scope.text)
            self._text.wrote(text, writer.written, texts)
            if finished is not None:
                self.history.missing_text.pop(finished.step or "", None)

    async def take_text_back(self, failed: Scope) -> None:
        """Another try follows a failed one. Followers clear their text, and get all but that try's again."""
        if (own := failed.text) is None:
            return
        writer, around = self.attempt.writer, [failed, *self.steps]

        async def read_without(cuts: list[Cut]) -> tuple[str, bool]:
            text, has_gap = await self.history.read_text()
            return without_cuts(text, cuts), has_gap

        def begin() -> Awaitable[tuple[str, bool]] | None:
            running = _texts_of(scope for scope in self.running if scope.step in failed.inner)
            cuts = self._text.take_back(own, writer.written, running, _texts_of(self.unfinished))
            for text in _texts_of(around):
                text.remove_taken_back()
            return read_without(cuts) if cuts else None

        event = {"kind": "checkpoint", "checkpoint": {"name": REWRITE, "ms": 0, "midText": True}}
        # A task without room for this checkpoint has none for the step's either.
        with contextlib.suppress(FlowbusError):
            async with self.text_lock:
                await shielded(writer.rewrite(event, encode_value(REWRITE, True), begin))

    def _before_suspension(self) -> None:
        self.bookkeeping.mark_rules()
        self.bookkeeping.flush()
        # A resumed run takes it that followers have the text of all stored steps.
        self.attempt.writer.write_now("".join(self.history.missing_text.values()))

    def fetching(self) -> contextlib.AbstractContextManager[None]:
        """Wraps a call that a replay repeats. See `Order.fetching`."""
        return contextlib.nullcontext() if self._is_first_run else self.order.fetching()

    async def finish_steps(self, *, skips_waiting: bool = False) -> None:
        """The handler has raised. Running steps are stored first, or the next attempt would repeat them."""
        self._has_raised, end = True, time.monotonic() + _LAST_STEPS_WAIT
        with self.idleness.count("working"):
            while not self.attempt.ended and time.monotonic() < end:
                skipped = sum(scope.waits > 0 for scope in self.running) if skips_waiting else 0
                if self.idleness.counts["working"] <= 1 + skipped:
                    return
                await asyncio.sleep(HOP)

    async def store_step(self, scope: Scope, checkpoint: Event, value: Content) -> int:
        if "threw" in checkpoint:
            self.bookkeeping.mark_rules()
        await self.bookkeeping.until_stored()
        async with self.text_lock:
            if "threw" not in checkpoint:
                self.unfinished.discard(scope)
                self.writing.discard(scope)
                if self.writing or self.has_model_text or self.history.missing_text:
                    checkpoint["midText"] = True
            if scope.has_used:
                await self.store_used(scope)
            # The stream mixes this text with some that a new attempt must drop.
            if scope.text and checkpoint.keys() & {"threw", "midText"} and (text := scope.text.whole):
                await self.bookkeeping.store_quietly(TEXT, {"text": text, "inner": scope.inner})
            return await self.store(checkpoint, value)

    async def store_used(self, scope: Scope) -> None:
        used = {"step": scope.step, "answers": scope.answers, "lastNote": scope.last_note}
        await self.bookkeeping.store(USED, used | {"actions": list(dict.fromkeys(scope.actions))})

    async def store(self, checkpoint: Event, value: Content, **fields: object) -> int:
        """Returns the event's number. Call this inside `Attempt.work`. See `Attempt.store` for the shield."""
        event = {"kind": "checkpoint", "checkpoint": checkpoint, **fields}
        if checkpoint["name"].startswith(AWAITED):  # The broker reads it.
            value = Unencrypted(value.encoding, value.payload)
        return int((await shielded(self.attempt.store_checkpoint(event, value)))["n"])


def _texts_of(scopes: Iterable[Scope]) -> list[StepText]:
    return [scope.text for scope in scopes if scope.text is not None]
