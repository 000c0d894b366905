"""The waits of a durable handler for promises. The broker ends each with a checkpoint, which replays get."""

from __future__ import annotations

import asyncio
import math
import time
from typing import Any

from ..._connection.line import Event
from ..._errors import FlowbusError
from ..._ground.checkpoint_names import AWAITED, TIMED_OUT, short_name_of
from ..durable.actions import digest_of
from ..durable.durable import Durable
from ..durable.idleness import Wait
from .attempt import Attempt
from .questions import check_plain


class Promises:
    def __init__(self, attempt: Attempt, durable: Durable) -> None:
        self._attempt, self._durable = attempt, durable
        # By id: the waits of this run that have not ended. One read serves them all.
        self._open: dict[str, asyncio.Future[Event]] = {}
        self._reading: asyncio.Task[None] | None = None
        self._after: int = attempt.record["steps"]
        """The step up to which the ends of waits are known."""

    async def wait(self, name: str, timeout: float | None, is_plain: bool) -> Any:
        attempt, durable = self._attempt, self._durable
        durable.check_caller("task.promise()")
        stem = f"{short_name_of(name)} {digest_of(f'{durable.step_name} {name}')}"
        while True:
            id = f"{stem}-{durable.count(stem)}"
            wait = await self._begin(id, name, timeout)
            end = durable.history.promise_ends.get(id) or await self._until_end(id, wait)
            has_timed_out = end["checkpoint"]["name"].startswith(TIMED_OUT)
            if not has_timed_out or await self._stands(end["n"]):
                break
        content = None if has_timed_out else await attempt.content_of(end)
        if content is not None and not content.encrypted and not is_plain:
            remedy = "Accept it with plain=True, and retry the task."
            check_plain(attempt, end, f"the value of the promise {name}", remedy)
        await durable.ended(wait, str(end["n"]), end["at"])
        if content is None:
            raise FlowbusError("TIMEOUT", f"Nobody has resolved the promise {name} within its timeout.")
        return content.data

    async def _begin(self, id: str, name: str, timeout: float | None) -> Wait:
        """Only the first run's timeout counts. It is stored as a time of the broker's clock."""
        durable, ahead = self._durable, self._attempt.broker_ahead
        is_new = AWAITED + id not in durable.history.checkpoints
        until = None if timeout is None else math.ceil((time.time() + ahead + timeout) * 1000)
        awaited: Event = {"name": name, "until": until}
        stored = await durable.step(AWAITED + id, lambda: asyncio.sleep(0, awaited))
        if is_new:
            durable.history.is_behind = False
        end = math.inf if stored["until"] is None else stored["until"] / 1000 - ahead
        return Wait("promise", AWAITED + id, until=end)

    async def _stands(self, timeout: int) -> bool:
        """A timeout is final. But after a manual retry, a handler that has not acted on it waits again."""
        failures = self._durable.failures
        if timeout < self._durable.history.retried_at:
            return await failures.raises_again(timeout)
        if timeout < self._attempt.record["steps"]:
            failures.raised_again(timeout)
        return True

    async def _until_end(self, id: str, wait: Wait) -> Event:
        attempt = self._attempt
        end = self._open.setdefault(id, attempt.calls.line.loop.create_future())
        if self._reading is None or self._reading.done():
            self._reading = attempt.calls.line.spawn(self._read())

        async def until_end() -> Event:
            if wait.until != math.inf:
                await asyncio.wait([end], timeout=max(wait.until - time.time(), 0))
                if not end.done():  # The broker drops this checkpoint if the value has come first.
                    checkpoint = {"name": TIMED_OUT + id, "ms": 0, "midText": True}
                    await attempt.store({"kind": "checkpoint", "checkpoint": checkpoint})
            return await asyncio.shield(end)

        return await self._durable.idleness.wait(wait, until_end())

    async def _read(self) -> None:
        attempt = self._attempt
        try:
            while self._open:
                page = await attempt.act(attempt.read("checkpoint", self._after, math.inf))
                self._after = page["after"]
                for event in page["steps"]:
                    if (id := self._durable.history.note_promise_end(event)) in self._open:
                        self._open.pop(id).set_result(event)
        except FlowbusError as error:
            attempt.stop(error)
