"""The steps and sleeps of one run of a durable handler. All of it runs on the line's loop."""

from __future__ import annotations

import asyncio
import contextlib
import datetime
import math
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable
from typing import TYPE_CHECKING

from ._bookkeeping import Bookkeeping
from ._checkpoint_names import AWAITED, REWRITE, TEXT, USED
from ._checkpoints import decode_value, encode_value
from ._children import Children
from ._content import Content
from ._encryption import Unencrypted
from ._errors import FlowbusError
from ._failures import Failures
from ._guard import ReplayGuard
from ._history import History
from ._idleness import HOP, Idleness, Wait
from ._line import Event
from ._order import NEW, UNPLACED, Order
from ._races import Races
from ._scopes import Scope, Try, entered_scopes, entered_tries, is_in_handler
from ._step_run import StepRun
from ._step_text import Cut, RunText, StepText, without_cuts
from ._threads import R, caller_loop, shielded
from ._times import Times

if TYPE_CHECKING:
    from ._attempt import Attempt

# How long (s) a handler that has raised waits for its running steps.
_LAST_STEPS_WAIT = 60
# A branch that has had a result makes its next call within this time (s), also on a busy machine.
_BETWEEN_CALLS = 2


class Durable:
    def __init__(self, attempt: Attempt, suspend_after: float, is_leaving: Callable[[], bool]) -> None:
        self.attempt = attempt
        self.running: set[Scope] = set()
        self.guard = ReplayGuard(self)
        self.failures = Failures(self)
        self.races = Races(self)
        self.history = History(self)
        self.idleness = Idleness(self, suspend_after, is_leaving, self._before_suspension)
        self.order = Order(lambda then: self.idleness.after_turn(then))
        self.bookkeeping = Bookkeeping(self)
        self.children = Children(self)
        self._branches_until = 0.0
        self.has_read_clock = False
        self.link_secrets: set[bytes] = set()
        """The secrets of the links that this run has made. They must stay out of the journal."""
        self.last_note_used = 0
        """The last note that a replayed step had taken."""
        self.names: set[str] = set()
        self.unfinished: set[Scope] = set()
        """The steps that have no result, so that another attempt may run them again."""
        self.writing: set[Scope] = set()
        """Those of them that have written text."""
        self.has_called_model = self.has_model_text = False
        """Both outside steps. Another attempt may send another request, and so write other text."""
        self.inner: dict[str, StepRun] = {}
        """The steps inside other steps, which their next try calls again."""
        # Text can overtake a checkpoint in the writer, which would make its `midText` wrong.
        self.turn = asyncio.Lock()
        self._text, self._times = RunText(), Times(self)
        self._counts: Counter[str] = Counter()
        self._is_first_run = True
        self._has_raised = False
        self.refusal: FlowbusError | None = None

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

    def refuse(self, refusal: FlowbusError) -> None:
        """Some model clients turn a spent budget into an empty answer. No step may store or act on that."""
        self.refusal = refusal
        for scope in self.steps:
            scope.refusal = refusal

    @property
    def around(self) -> list[Scope]:
        """The scopes around the caller."""
        return [scope for scope in entered_scopes.get() if scope.step is None or scope in self.running]

    @property
    def steps(self) -> list[Scope]:
        """The unfinished steps around the caller, also between two of their tries."""
        return [scope for scope in entered_scopes.get() if scope in self.unfinished]

    @property
    def tries(self) -> list[Try]:
        """Those around the caller, also if they have ended."""
        return [each for each in entered_tries.get() if each.owner is self]

    @property
    def is_left_behind(self) -> bool:
        """The caller is a branch that a finished step has left behind, so no replay will make its calls."""
        return any(each.has_ended for each in self.tries[-1:])

    @property
    def expiry(self) -> FlowbusError | None:
        """The error of a step around the caller whose `timeout` is over."""
        return next((each.expiry for each in self.tries if each.expiry), None)

    def check_caller(self, call: str | None = None) -> None:
        """A try that has failed does nothing further, or it would act beside the next one.

        A replay counts a `call`, so the step around that must be known.
        """
        if expiry := self.expiry:
            raise expiry.copy()
        if (tries := self.tries) and tries[-1].error is not None:
            raise tries[-1].error
        if call is None or is_in_handler.get() or self.around:
            return
        if step := next((scope.step for scope in self.running if scope.has_context), None):
            raise FlowbusError(
                "BAD_OPTION",
                f"A thread without the handler's context calls {call} while the step {step} runs, so a "
                "replay could not tell whether that step includes the call. Give the thread a copy of the "
                "context: pool.submit(contextvars.copy_context().run, function, *args).",
            )

    @property
    def step_name(self) -> str:
        """The innermost of `steps`, or an empty text."""
        return next((scope.step or "" for scope in reversed(self.steps)), "")

    def count(self, key: str) -> int:
        """Counts the calls with this key from 1, in this try of the innermost step, or else outside steps."""
        counts = next((scope.counts for scope in reversed(self.steps)), self._counts)
        counts[key] += 1
        return counts[key]

    def begin(self, key: str, *, is_new: bool) -> None:
        """The caller begins the action with this key."""
        self.races.note_start(key, is_new=is_new)
        for scope in self.around:
            scope.actions.append(key)
        if self.is_left_behind:
            self.bookkeeping.store_soon(USED, {"step": None, "answers": [], "actions": [key]})

    def before_next_try(self, reset: Callable[[], object]) -> None:
        """Calls `reset` once, when a step around the caller begins its next try."""
        shared = [reset]
        for scope in self.steps:
            scope.resets.append(shared)

    @property
    def is_silent(self) -> bool:
        """Followers have had the text and the progress that a replay repeats. A running step is no repeat."""
        return self.history.is_behind and not self.running

    @property
    def begins_no_step(self) -> bool:
        """A step inside a running one must begin. A plain `def` may use threads, which inherit no scopes."""
        is_inside = any(scope.step for scope in (self.around if caller_loop() else self.running))
        return (self._has_raised or self.idleness.is_leaving()) and not is_inside

    async def result_turn(self, place: float, among_late: float | None = None) -> None:
        """Returns when the result with this place may go to the handler. The caller counts as working."""
        await self.races.let_pass(place if among_late is None else among_late)
        await self.attempt.act(self.order.turn(place))
        self.races.note_result()

    async def ended(self, wait: Wait, key: str, at: float) -> None:
        """A wait has ended at this time (ms since the epoch). Returns when the handler may see that.

        `key` tells the wait from the others of its kind. It is stored if other things were open, because the
        handler may then depend on which has ended first.
        """
        ends, late, name = self.history.ends, self.history.late, f"{wait.kind} {key}"
        if not self.steps and (not self._is_first_run or self._has_branches(own_count=0)):
            with self.idleness.count("working"):
                await self.result_turn(ends.places.get(name, UNPLACED + at), late.place_of_wait(name))
                if name not in ends.places and self._has_branches(own_count=1):
                    ends.add(name, self.order.last)
        elif self.steps:
            await self.races.let_pass_in_steps(late.place_of_wait(name))
        late.note_wait_end(name)
        self.history.passed(wait)

    async def stored(self, n: int, *, is_slow: bool = False) -> None:
        """A new checkpoint is safe. On its way to the handler's thread, its result must not be overtaken."""
        if self.has_other_work(own_count=1):
            await self.attempt.work(self.order.turn(n, is_slow=is_slow))
        else:
            self.order.note(n)

    def has_other_work(self, *, own_count: int) -> bool:
        has_any = self.idleness.counts["working"] > own_count or self.idleness.is_waiting
        if has_any:
            self._branches_until = time.monotonic() + _BETWEEN_CALLS
        return has_any

    def _has_branches(self, *, own_count: int) -> bool:
        """The other branches may all be between two calls, on the handler's thread."""
        return self.has_other_work(own_count=own_count) or time.monotonic() < self._branches_until

    async def before_new(self, action: str | None = None) -> None:
        """The handler is about to do what no earlier run has done. The caller counts as working.

        It comes after all stored results. Unless it only calls a model, it names its `action`, which must not
        take the place of what has followed a stored error.
        """
        if not self._is_first_run or self.steps:
            await self.result_turn(NEW)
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
        async with self.turn:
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

        step = {"kind": "checkpoint", "checkpoint": {"name": REWRITE, "ms": 0, "midText": True}}
        # A task without room for this checkpoint has none for the step's either.
        with contextlib.suppress(FlowbusError):
            async with self.turn:
                await shielded(writer.rewrite(step, encode_value(REWRITE, True), begin))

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

    async def step(self, name: str, function: Callable[[], Awaitable[R]], **fields: object) -> R:
        """A step of the client's own. Followers see `fields` in its checkpoint."""
        run = StepRun(self, name)
        try:
            stored = await run.begin()
            if stored is None:
                stored = encode_value(name, await function())
                await run.succeeded(stored, **fields)
        finally:
            run.close()
        value: R = decode_value(name, stored)
        return value

    async def time_of(self, name: str, seconds: float) -> float:
        """The time that lies `seconds` after the first run of this call, by this worker's clock.

        Its checkpoint has milliseconds of the broker's clock.
        """
        ahead = self.attempt.broker_ahead
        until = math.ceil((time.time() + ahead + seconds) * 1000)
        return await self.step(name, lambda: asyncio.sleep(0, until), until=until) / 1000 - ahead

    async def sleep(self, name: str, seconds: float) -> None:
        is_new = name not in self.history.checkpoints
        wait = Wait("time", name, until=await self.time_of(name, seconds))
        if is_new:
            self.history.is_behind = False
        while wait.until > time.time():
            await self.idleness.wait(wait, asyncio.sleep(wait.until - time.time()))
        await self.ended(wait, name, round((wait.until + self.attempt.broker_ahead) * 1000))

    async def now(self) -> datetime.datetime:
        self.check_caller("task.now()")
        self.has_read_clock = True
        now = datetime.datetime.now(datetime.timezone.utc)
        if any(scope.step is None for scope in self.around[-1:]):  # `on_question` is never replayed.
            return now
        return await self._times.read(now)

    async def store_step(self, scope: Scope, checkpoint: Event, value: Content) -> int:
        if "threw" in checkpoint:
            self.bookkeeping.mark_rules()
        await self.bookkeeping.until_stored()
        async with self.turn:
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
        """Returns the step's number. Call this inside `Attempt.work`. See `Attempt.store` for the shield."""
        step = {"kind": "checkpoint", "checkpoint": checkpoint, **fields}
        if checkpoint["name"].startswith(AWAITED):  # The broker reads it.
            value = Unencrypted(value.encoding, value.payload)
        return int((await shielded(self.attempt.store_checkpoint(step, value)))["n"])


def _texts_of(scopes: Iterable[Scope]) -> list[StepText]:
    return [scope.text for scope in scopes if scope.text is not None]
