"""The place of a durable handler under `tenant_concurrency`. It is free while the handler only waits."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable

from ..._connection.line import Line
from ..._errors import FlowbusError


class TenantPlace:
    """`change` tells the broker, and returns whether the handler has a place."""

    def __init__(
        self, line: Line, change: Callable[[str], Awaitable[bool]], begins_no_step: Callable[[], bool]
    ) -> None:
        self._line, self._change, self._begins_no_step = line, change, begins_no_step
        self._is_wanted = True
        self._is_held: bool | None = True
        """What the broker knows. None while the handler is in line, and in doubt."""
        self._may_go_on = asyncio.Event()
        self._telling: asyncio.Task[None] | None = None

    def want(self, is_wanted: bool) -> None:
        self._is_wanted = is_wanted
        if not is_wanted:
            self._may_go_on.set()
        if self._is_held != is_wanted and (self._telling is None or self._telling.done()):
            self._telling = self._line.spawn(self._tell())

    async def take(self) -> None:
        self.want(True)
        if not self._is_held:
            self._may_go_on.clear()
            await self._may_go_on.wait()

    def repeat(self) -> None:
        """A restart or a takeover gives each handler a place."""
        if self._is_held is False:
            self._is_held = None
            self.want(self._is_wanted)

    async def _tell(self) -> None:
        """The calls go one at a time, so that none overtakes another."""
        with contextlib.suppress(FlowbusError):  # The attempt has ended.
            while self._is_held != self._is_wanted:
                takes, self._is_held = self._is_wanted, None
                if await self._change("take" if takes else "free") == takes:
                    self._is_held = takes
                # A worker that drains must not wait for the steps of other workers.
                if self._is_held or self._begins_no_step():
                    self._may_go_on.set()
