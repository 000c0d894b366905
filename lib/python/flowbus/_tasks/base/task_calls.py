"""Carries the calls about tasks to the broker. Each is safe to repeat, so it goes until it has an answer."""

from __future__ import annotations

import asyncio
import contextlib
import copy
import math
from collections.abc import Awaitable, Callable
from weakref import WeakValueDictionary

from ..._connection.features import check_broker
from ..._connection.line import Event, Line, pause_after
from ..._errors import FlowbusError, Timeout
from ..._ground.content import Content
from ..._ground.repeating import is_worth_repeating
from ..._payloads import call_with

LONGEST_READ = 10.0
# A call goes again if its answer is this late (s). Each `_SLOW_LINK` bytes of its payload add a second.
_ANSWER_LIMIT = 15.0
_SLOW_LINK = 50_000
# The line has room for 8,192 reads. Beyond the long ones, a few short ones let all followers take turns.
_LONG_READS = 7000
_SHORT_READS = 256
_SHORT_READ = 0.5
# A restart of the broker and the takeover of a mailbox take less than this (s).
PATIENCE = 60.0
# An ask keeps its place while it pauses. So a rate limit slows down the asks behind it too.
_ASKS = 256
# More waits for quotas would leave the line no room to renew and settle tickets.
_QUOTA_WAITS = 1000
# While one of these events waits for room, its task lends its slot.
_LASTING = ("checkpoint", "question")
_ANY_TIME = contextlib.nullcontext()

RoomWait = Callable[[], contextlib.AbstractContextManager[None]]
"""Surrounds a wait for room at the broker."""


class TaskCalls:
    def __init__(self, line: Line) -> None:
        self.line = line
        self.quota_waits = asyncio.Semaphore(_QUOTA_WAITS)
        self.quota_epochs: dict[str, tuple[str, float]] = {}
        """The latest epoch of each quota and its time, oldest first."""
        self._long_reads = asyncio.Semaphore(_LONG_READS)
        self._short_reads = asyncio.Semaphore(_SHORT_READS)
        self._asks = asyncio.Semaphore(_ASKS)
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._behalf: Event = {}

    def on_behalf(self, fields: Event) -> TaskCalls:
        """Calls that all have the field `as` or `turnOf`. They share their limits with these."""
        calls = copy.copy(self)
        calls._behalf = fields
        return calls

    async def call(
        self,
        op: Event,
        content: Content | None = None,
        *,
        patience: float = math.inf,
        began: float = 0.0,
        each: Callable[[Event], bool] | None = None,
    ) -> Event:
        """Raises TIMEOUT once the call has failed for `patience` seconds. The agent's rate does not count.

        `began` is when the user asked for a task, which may have waited for its turn since.
        """
        line, now = self.line, self.line.loop.time
        size = 0 if content is None else len(content.payload)
        limit = _ANSWER_LIMIT + op.get("wait", 0) / 1000 + size / _SLOW_LINK
        end = patience + (max(began, line.broke_at) if began and not line.connected else now())
        # A full disk refuses new work. The events of running work wait for space, here or in `store`.
        waits_for_disk = op["op"] == "step" and op["kind"] not in ("retry", "note", "fork", *_LASTING)
        waits_for_disk |= op["op"] == "state" and "parent" in op
        failures = 0
        while True:
            check_broker(op, line.welcome)
            sent = (_as_of(op, now() - began) if began else op) | self._behalf
            timeout = limit if line.connected else min(limit, end - now())
            try:
                if content is None:
                    return await line.start(sent, timeout=timeout, each=each)
                return await call_with(line, sent, content, timeout=timeout)
            except FlowbusError as error:
                line.check_open()
                if not is_worth_repeating(error) and not (waits_for_disk and error.code == "JOURNAL_FULL"):
                    raise
                if error.code == "RATE_LIMITED":
                    end = now() + patience
                elif now() >= end:
                    problem = f"The call has failed for {patience:g} s. {error.message}"
                    raise FlowbusError("TIMEOUT", problem) from error
                pause = line.pause_for(error, failures, 2.0)
            await line.pause(pause)
            failures += 1

    async def store(self, event: Event, content: Content | None, waiting: RoomWait) -> Event:
        """Sends an event of a worker."""
        if event["kind"] not in _LASTING:
            return await self.call(event, content)
        return await self._with_room(lambda: self.call(event, content), waiting)

    async def ask(self, op: Event, content: Content, waiting: RoomWait = contextlib.nullcontext) -> Event:
        """A subtask waits for room, because its parent would fail without it."""
        began = self.line.loop.time()
        # Asks with the same key go one at a time. Otherwise one could overtake another that is repeated.
        lock = self._locks.setdefault(f"{op['to']} {op['key']}", asyncio.Lock()) if "key" in op else _ANY_TIME
        async with lock:
            if "parent" not in op:
                return await self._ask(op, content, began)
            return await self._with_room(lambda: self._ask(op, content, began), waiting)

    async def _ask(self, op: Event, content: Content, began: float) -> Event:
        async with self._asks:
            try:
                return await self.call(op, content, patience=PATIENCE, began=began)
            except Timeout as error:
                problem = (
                    f"The task {op['id']} was not confirmed, but it may exist. Submit it again with this id."
                )
                raise FlowbusError("TIMEOUT", f"{problem} {error.message}") from None

    async def _with_room(self, call: Callable[[], Awaitable[Event]], waiting: RoomWait) -> Event:
        failures = 0
        with contextlib.ExitStack() as stack:
            while True:
                try:
                    return await call()
                except FlowbusError as error:
                    if error.code != "JOURNAL_FULL":
                        raise
                if failures == 0:
                    stack.enter_context(waiting())
                await self.line.pause(pause_after(failures, 2.0))
                failures += 1

    async def read(self, op: Event, wait: float = LONGEST_READ) -> Event:
        """Waits for events. It may come back without any before `wait` is over."""
        room, read = self._room_for(op, wait)
        async with room:
            return await self.call(read)

    async def follow(self, op: Event, on_push: Callable[[Event], bool]) -> Event:
        """Gives `on_push` each answer and piece for as long as it returns True, and returns the last.

        The broker may end the read at any time. Then the caller follows again, unless it has all.
        """
        room, read = self._room_for(op, LONGEST_READ)
        read["follow"] = room is self._long_reads
        if not read["follow"]:  # Such a read gets no pieces, so it cannot wait long for stored text.
            read.pop("patient", None)

        def each(push: Event) -> bool:
            read["after"] = push.get("after", read["after"])  # A repeat goes on from here.
            return on_push(push)

        async with room:
            return await self.call(read, each=each)

    def _room_for(self, op: Event, wait: float) -> tuple[asyncio.Semaphore, Event]:
        room = self._long_reads
        if room.locked():
            room, wait = self._short_reads, min(wait, _SHORT_READ)
        return room, {**op, "op": "read", "wait": math.ceil(wait * 1000)}


def _as_of(ask: Event, passed: float) -> Event:
    """The delay and the deadline count from the user's call, however long it has waited here."""
    times = {name: ask[name] - round(passed * 1000) for name in ("delay", "deadline") if name in ask}
    if "delay" in times:
        times["delay"] = max(times["delay"], 0)
    if "deadline" in times:
        times["deadline"] = max(times["deadline"], times.get("delay", 0) + 1)
    return {**ask, **times}
