"""Stores the checkpoints that are no steps of the handler. `_ground/checkpoint_names.py` lists them."""

from __future__ import annotations

import asyncio
import contextlib
from typing import Any

from ..._errors import FlowbusError
from ..._ground.checkpoint_names import ENDED, ENTERED, LATE, RETHROWN, RULES
from .checkpoints import encode_value
from .failures import Failures
from .history import History
from .host import Host


class Bookkeeping:
    def __init__(self, attempt: Host, history: History, failures: Failures) -> None:
        self._attempt, self._history, self._failures = attempt, history, failures
        self._storing: set[asyncio.Task[None]] = set()

    @property
    def _lists(self) -> dict[str, list[Any]]:
        """By the name of a checkpoint: the items that it has yet to list."""
        history, failures = self._history, self._failures
        return {ENDED: history.ends.unstored, RETHROWN: failures.unstored, LATE: history.late.unstored}

    @property
    def is_due(self) -> bool:
        return bool(self._storing) or any(self._lists.values())

    async def store(self, name: str, value: object, **fields: object) -> None:
        event = {"kind": "checkpoint", "checkpoint": {"name": name, "midText": True}, **fields}
        await self._attempt.store_checkpoint(event, encode_value(name, value))

    async def store_quietly(self, name: str, value: object) -> None:
        """No task fails for want of room for such a checkpoint."""
        with contextlib.suppress(FlowbusError):
            await self.store(name, value)

    def store_soon(self, name: str, value: object) -> None:
        """The checkpoint goes before a last event that is added after this call."""
        self.include(self._attempt.calls.line.spawn(self.store_quietly(name, value)))

    def include(self, storing: asyncio.Task[None]) -> None:
        """Nothing new begins before this has ended."""
        self._storing.add(storing)
        storing.add_done_callback(self._storing.discard)

    async def until_stored(self) -> None:
        if self._storing:
            await asyncio.wait(self._storing)

    def flush(self) -> None:
        """Stores what the next replay needs in order to come to the same point."""
        for name, items in self._lists.items():
            if items:
                self.store_soon(name, [list(item) if isinstance(item, tuple) else item for item in items])
                items.clear()

    def enter(self, step: str) -> None:
        """Without this, a replay would take the unfinished step for a new one."""
        if step not in self._history.entered:
            self._history.entered[step] = 0
            self.mark_rules()
            self.store_soon(ENTERED, step)

    def mark_rules(self) -> None:
        """Precedes each event that would otherwise look like one of release 0.4.0. Plain steps need none."""
        if not self._history.old.is_marked:
            self._history.old.is_marked = True
            self.store_soon(RULES, True)
