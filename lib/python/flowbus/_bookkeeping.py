"""Stores the checkpoints that are no steps of the handler. `_checkpoint_names` lists them."""

from __future__ import annotations

import asyncio
import contextlib
from typing import TYPE_CHECKING

from ._checkpoint_names import ENDED, ENTERED, FINDINGS, name_of_reuses
from ._checkpoints import encode_value
from ._errors import FlowbusError

if TYPE_CHECKING:
    from ._durable import Durable


class Bookkeeping:
    def __init__(self, durable: Durable) -> None:
        self._durable, self._history = durable, durable.history
        self.outages: dict[str, tuple[str, int]] = {}
        """By name: the calls whose latest try has met an outage. Only an action stores them."""
        self._findings: list[list[object]] = []
        self._storing: asyncio.Task[None] | None = None

    @property
    def is_due(self) -> bool:
        """Whether the order of some waits, or a finding, is not safe yet."""
        is_storing = self._storing is not None and not self._storing.done()
        return bool(self._history.ends.unstored or self._findings or self.outages) or is_storing

    def note(self, *finding: object) -> None:
        """The finding is stored before the handler begins anything new."""
        self._findings.append(list(finding))

    def note_outages(self) -> None:
        while self.outages:
            self.note("outage", *self.outages.popitem()[1])

    async def store(self, name: str, value: object) -> None:
        step = {"kind": "checkpoint", "checkpoint": {"name": name, "midText": True}}
        await self._durable.attempt.writer.step(step, encode_value(name, value))

    async def store_quietly(self, name: str, value: object) -> None:
        """No task fails for want of room for such a checkpoint."""
        with contextlib.suppress(FlowbusError):
            await self.store(name, value)

    def store_soon(self, name: str, value: object) -> None:
        """The checkpoint goes before a last step that is added after this call."""
        self._storing = self._durable.attempt.calls.line.spawn(self.store_quietly(name, value))

    async def until_stored(self) -> None:
        if self._storing is not None and not self._storing.done():
            await asyncio.wait([self._storing])

    def flush(self) -> None:
        """Stores what the next replay needs in order to come to the same point."""
        self.store_findings()
        if ends := self._history.ends.unstored:
            self._history.ends.unstored = []
            self.store_soon(ENDED, [list(end) for end in ends])
        self.store_reuses()

    def store_findings(self) -> None:
        if self._findings and self._durable.attempt.ended is None:
            self.store_soon(FINDINGS, self._findings)
            self._findings = []

    def store_reuses(self) -> None:
        if (reuses := self._history.answers.unstored_reuses) and not self._durable.guard.doubts:
            self._history.answers.unstored_reuses = {}
            names = [[request, answer["checkpoint"]["name"]] for request, answer in reuses.items()]
            calls = [self._durable.guard.call_of(answer["n"]) for answer in reuses.values()]
            self.store_soon(name_of_reuses(calls), names)

    def enter(self, step: str) -> None:
        """Without this, a replay would take the unfinished step for a new one, and doubt a reused answer."""
        if step not in self._history.entered:
            self._history.entered[step] = 0
            self.store_soon(ENTERED, step)
