"""Takes, renews and settles the tickets of quotas. See "Quotas" in docs/implementers/protocol.md."""

from __future__ import annotations

import asyncio
import concurrent.futures
import contextlib
import math
import re
import secrets
import time
from collections.abc import Callable, Coroutine, Iterator
from dataclasses import KW_ONLY, dataclass
from typing import Any

from .._connection.line import Event
from .._errors import FlowbusError
from .._ground import checks as check
from .._ground.threads import on_line, wait
from .base.task_calls import TaskCalls
from .base.usage import check_tokens

Grant = Callable[[], Coroutine[Any, Any, None]]

# All in seconds.
_RENEWAL = 5.0
_LEASE = 30.0
_LONGEST_PAUSE = 300.0
_EPOCH_AGE = 60.0


@dataclass(frozen=True)
class Quota:
    """Limits that all agents of a cluster share. `requests` and `tokens` count per minute."""

    name: str
    _: KW_ONLY
    requests: int | None = None
    tokens: int | None = None
    concurrency: int | None = None

    def __post_init__(self) -> None:
        if not isinstance(self.name, str) or not re.fullmatch(r"(?a)[A-Za-z0-9][\w.:/-]{0,63}", self.name):
            check.refuse("A quota's name", "a letter or digit, then up to 63 of these and _-.:/", self.name)
        for limit in ("requests", "tokens", "concurrency"):
            if (value := getattr(self, limit)) is not None:
                check.whole(f"A quota's {limit}", value, 1, 2**53 - 1)


def check_quota(quota: object) -> Quota:
    if not isinstance(quota, Quota):
        check.refuse("quota", "a flowbus.Quota(name, requests=..., tokens=..., concurrency=...)", quota)
    return quota


class QuotaTicket:
    """One use of a quota. `async with` or `with` waits for the grant, and gives it back at the end."""

    def __init__(
        self,
        calls: TaskCalls,
        quota: Quota,
        tokens: float,
        take: Event,
        since: float | None = None,
        waiting: Callable[[Grant], Coroutine[Any, Any, None]] = lambda grant: grant(),
        holding: Callable[[], contextlib.AbstractContextManager[object]] = contextlib.nullcontext,
    ) -> None:
        """`take` has more fields for that action. A repeat keeps its place by `since`."""
        self._calls, self._take_fields, self._since, self._waiting = calls, take, since, waiting
        self._op: Event = {
            "op": "quota",
            "quota": check.given(**vars(check_quota(quota))),
            "tokens": check_tokens("tokens", tokens),
        }
        self._holding = holding
        self._outcome: Event = {}
        self._is_released = False
        self._renewing: asyncio.Task[None] | None = None

    def used(self, tokens: float) -> None:
        """Corrects the estimate when the block ends."""
        self._outcome["used"] = check_tokens("tokens", tokens)

    def pause(self, seconds: float) -> None:
        """Pauses all users of the quota when the block ends, for at most five minutes."""
        ms = math.ceil(min(check.seconds("seconds", seconds), _LONGEST_PAUSE) * 1000)
        self._outcome["pause"] = max(ms, self._outcome.get("pause", 0))

    async def __aenter__(self) -> QuotaTicket:
        with self._entering():
            await self._take()
        return self

    async def __aexit__(self, *_: object) -> None:
        settled = self._release()
        if "pause" in self._outcome:  # A repeat must not overtake its own pause.
            await asyncio.shield(asyncio.wrap_future(settled))

    def __enter__(self) -> QuotaTicket:
        with self._entering():
            wait(self._take())
        return self

    def __exit__(self, *_: object) -> None:
        wait(self.__aexit__())

    @contextlib.contextmanager
    def _entering(self) -> Iterator[None]:
        """Runs in the caller's thread, because its cancel may cross the grant."""
        if "ticket" in self._op:
            raise FlowbusError("BAD_OPTION", "A ticket serves one block. Call quota() for each.")
        self._op["ticket"] = secrets.token_hex(12)
        try:
            yield
        except BaseException:
            self.used(0)
            self._release()
            raise

    @on_line
    async def _take(self) -> None:
        since = self._since or time.monotonic()

        async def until_granted() -> None:
            is_granted = False
            while not is_granted:
                async with self._calls.quota_waits:
                    waited = round((time.monotonic() - since) * 1000)
                    is_granted = await self._call("take", math.inf, waited=waited, **self._take_fields)
            if not self._is_released:
                self._renewing = self._calls.line.spawn(self._renew())

        await self._waiting(until_granted)

    async def _renew(self) -> None:
        """A renewal is also due after a reconnect, because the broker ends the tickets of a lost session."""
        line, due = self._calls.line, asyncio.Event()
        with self._holding(), contextlib.ExitStack() as end:
            line.on_connect.append(due.set)
            end.callback(line.on_connect.remove, due.set)
            while True:
                timer = line.loop.call_later(_RENEWAL, due.set)
                await due.wait()
                timer.cancel()
                due.clear()
                with contextlib.suppress(FlowbusError):
                    await self._call("renew", _LEASE)

    def _release(self) -> concurrent.futures.Future[None]:
        return asyncio.run_coroutine_threadsafe(self._settle(), self._calls.line.loop)

    async def _settle(self) -> None:
        self._is_released = True
        if self._renewing is not None:
            self._renewing.cancel()
        with contextlib.suppress(FlowbusError):  # Then the ticket ends with its lease.
            await self._call("settle", _LEASE, **self._outcome)

    async def _call(self, action: str, patience: float, **fields: object) -> bool:
        epochs, name = self._calls.quota_epochs, self._op["quota"]["name"]
        while epochs and next(iter(epochs.values()))[1] < time.monotonic() - _EPOCH_AGE:
            del epochs[next(iter(epochs))]
        op = check.given(**self._op, **fields, action=action, epoch=epochs.get(name, [None])[0])
        answer = await self._calls.call(op, patience=patience)
        epochs.pop(name, None)
        epochs[name] = answer["epoch"], time.monotonic()
        return bool(answer["granted"])
