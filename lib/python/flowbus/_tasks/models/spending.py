"""The usage, the budget and the quotas of one attempt. It runs on the line's loop."""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterator
from typing import Any

from ..._connection.line import Event
from ..._errors import FlowbusError
from ..._ground.checkpoint_names import ENDED
from ..._ground.threads import log
from ..attempts.attempt import Attempt
from ..durable.idleness import Wait
from ..durable.scopes import is_in_handler
from ..durable.step_run import DRAIN_CHECK
from ..durable.wait_ends import BEFORE_ALL
from ..quotas import Grant, Quota, QuotaTicket
from .reservations import Reservations

# A wait for a quota or a named budget keeps the task's slot for this long (s). Most end at once.
_KEEP_SLOT = 0.1


class Spending:
    def __init__(self, attempt: Attempt) -> None:
        self._attempt = attempt
        self._reports: set[asyncio.Task[None]] = set()
        self._waiting = self._calling = self._tickets = 0
        self._pause = contextlib.ExitStack()
        self._reservations = Reservations(self.tokens_left)
        # For a named budget: the sums of all its estimates, and of those whose calls have ended.
        self._begun = self._ended = 0
        self._lock = asyncio.Lock()
        # It runs while a call waits for a quota.
        self._offer: asyncio.Task[None] | None = None

    async def report(self, work: Coroutine[Any, Any, None]) -> None:
        """The tokens are paid, so `work` goes on even if the caller is cancelled."""
        self._reports.add(running := self._attempt.calls.line.spawn(work))
        running.add_done_callback(self._reports.discard)
        await asyncio.shield(running)

    async def until_reported(self) -> None:
        if self._reports:
            await asyncio.wait(self._reports)

    async def send_usage(self, usage: Event) -> None:
        attempt = self._attempt
        try:
            if attempt.record:
                event = {"kind": "usage", "usage": usage, "brief": True}
                if attempt.ended is None:
                    await attempt.writer.send(event)
                else:  # A stream that a cancel has cut off is paid too.
                    await attempt.calls.call({"op": "step", **(attempt.parent or {}), **event})
        except FlowbusError as error:
            if attempt.ended is None:
                log.warning("The usage of %s is not counted. %s", attempt, error)

    async def send_once(self, usage: Event) -> None:
        """For the handler's own usage. A replay repeats calls outside steps, so a checkpoint names each."""
        durable = self._attempt.durable
        if durable is None or durable.around or durable.is_left_behind or not is_in_handler.get():
            return await self.send_usage(usage)
        stem = f"usage {usage['model']} {usage['input']} {usage['output']}"
        if (name := f"{stem}-{durable.count(stem)}") not in durable.history.ends.places:
            try:
                await durable.bookkeeping.store(ENDED, [[name, BEFORE_ALL]], usage=usage)
            except FlowbusError:  # A task without room for the checkpoint must still count the call.
                if self._attempt.ended is None:
                    await self.send_usage(usage)

    @property
    def _is_named(self) -> bool:
        return "name" in self._attempt.record.get("budget", {})

    async def check_budget(self) -> None:
        """A named budget reserves a guess for the call that follows."""
        self._attempt.has_checked_budget = True
        await (self._queue(lambda: self._spend({})) if self._is_named else self.tokens_left())

    async def tokens_left(self) -> float:
        """What the limits of this task and of those above it leave. It reserves nothing."""
        if "budget" not in self._attempt.record:
            return math.inf
        return await self._spend(self._reservation(0) if self._is_named else {})

    async def has_token_limit(self) -> bool:
        """Only the broker knows whether a task above limits tokens, or only subtasks."""
        if self._attempt.record.get("budget", {}).keys() & {"tokens", "name"}:
            return True
        return await self.tokens_left() < math.inf

    def _reservation(self, tokens: int) -> Event:
        return {"reserve": {"tokens": tokens, "begun": self._begun, "ended": self._ended}}

    async def _spend(self, fields: Event) -> float:
        attempt = self._attempt
        await self.until_reported()
        read = {"op": "read", **(attempt.parent or {}), "spends": True, **fields}
        try:
            record = (await attempt.work(attempt.calls.call(read)))["task"]
        except FlowbusError as error:
            if error.code == "BUDGET_SPENT" and attempt.durable:
                attempt.durable.refuse(error)
            raise
        return float(record["budget"].get("tokens", math.inf) - record.get("usage", {}).get("tokens", 0))

    @contextlib.asynccontextmanager
    async def reserve(self, tokens: int) -> AsyncIterator[None]:
        """Waits while running calls may use up a budget. Report the call's usage inside the block."""
        async with contextlib.AsyncExitStack() as held:
            if "budget" in self._attempt.record:
                await held.enter_async_context(self._reservations.reserve(tokens))
            if self._is_named:
                async with self._lock:
                    # The broker may have granted a call that was cancelled.
                    held.callback(self._release, tokens)
                    try:
                        await self._queue(lambda: self._spend(self._reservation(tokens)))
                    finally:
                        self._begun += tokens
            yield

    def _release(self, tokens: int) -> None:
        attempt = self._attempt
        self._ended += tokens
        read = {"op": "read", **(attempt.parent or {}), **self._reservation(0)}

        async def tell() -> None:
            await self.until_reported()
            # The end of the attempt frees the reservation too.
            with contextlib.suppress(FlowbusError):
                if attempt.ended is None:
                    await attempt.calls.call(read)

        attempt.calls.line.spawn(tell())

    def ticket(
        self, quota: Quota, tokens: float, name: str | None = None, since: float | None = None
    ) -> QuotaTicket:
        """`name` is that of the wait if the worker drains. Any thread may call this."""
        attempt = self._attempt
        take = {"priority": attempt.priority, "task": attempt.record.get("address")}
        return QuotaTicket(
            attempt.calls,
            quota,
            tokens,
            take,
            since,
            lambda grant: attempt.act(self._wait(grant, name)),
            lambda: self.count(calling=1),
        )

    async def _wait(self, until_granted: Grant, name: str | None) -> None:
        durable = self._attempt.durable
        if durable is None:
            return await self._queue(until_granted)
        if name is None and not durable.steps:
            self._tickets += 1
            name = f"@quota {self._tickets}"
            durable.history.passed(Wait("worker", name))
        grant = asyncio.create_task(self._queue(until_granted))
        try:
            with self.working():
                while not durable.begins_no_step:
                    if (await asyncio.wait([grant], timeout=DRAIN_CHECK))[0]:
                        await durable.idleness.get_slot()
                        return grant.result()
        finally:
            grant.cancel()
        await durable.leave_at(name)

    async def _queue(self, until_granted: Callable[[], Awaitable[object]]) -> None:
        """The task lends its slot while any of its calls waits."""
        self._offer = self._offer or asyncio.create_task(self._attempt.offer_slot(_KEEP_SLOT))
        try:
            with self.count(waiting=1):
                await until_granted()
        finally:
            if self._offer and not self._waiting:
                self._offer.cancel()
                self._offer = None

    def working(self) -> contextlib.AbstractContextManager[None]:
        """Prevents a suspension."""
        durable = self._attempt.durable
        return durable.idleness.count("working") if durable else contextlib.nullcontext()

    @contextlib.contextmanager
    def count(self, *, waiting: int = 0, calling: int = 0) -> Iterator[None]:
        """The attempt's timeout pauses while some calls wait for a quota and none runs."""
        self._add(waiting, calling)
        try:
            yield
        finally:
            self._add(-waiting, -calling)

    def _add(self, waiting: int, calling: int) -> None:
        self._waiting += waiting
        self._calling += calling
        self._pause.close()
        if self._waiting and not self._calling:
            self._pause.enter_context(self._attempt.without_clock())
