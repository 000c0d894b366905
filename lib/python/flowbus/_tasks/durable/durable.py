"""The steps and sleeps of one run of a durable handler. All of it runs on the line's loop."""

from __future__ import annotations

import asyncio
import datetime
import math
import time
from collections.abc import Awaitable, Callable

from ..._ground.threads import R
from .checkpoints import decode_value, encode_value
from .children import Children
from .host import Host
from .idleness import Wait
from .replay import Replay
from .step_run import StepRun
from .times import Times


class Durable(Replay):
    def __init__(self, attempt: Host, suspend_after: float, is_leaving: Callable[[], bool]) -> None:
        super().__init__(attempt, suspend_after, is_leaving)
        self.children = Children(self)
        self.has_read_clock = False
        self._times = Times(self, lambda name, now: self.step(name, lambda: asyncio.sleep(0, now)))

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
