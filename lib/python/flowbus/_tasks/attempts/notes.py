"""The notes of one attempt. A durable handler gets those of earlier runs again."""

from __future__ import annotations

import time

from ..._connection.line import Event
from ..asking.handles import Step
from ..durable.idleness import Wait
from ..durable.order import NEW
from .attempt import Attempt


class Notes:
    def __init__(self, attempt: Attempt) -> None:
        self._attempt = attempt
        self._unread: list[Event] = []
        self._after = 0
        """The event up to which the notes were read."""
        self._takes = 0
        attempt.last_note = 0

    async def take(self, wait: float) -> list[Step]:
        """In a durable handler this is a step, so a later run gets the same notes from the same call."""
        attempt, durable = self._attempt, self._attempt.durable
        steps = [scope for scope in durable.around if scope.step] if durable else []
        if durable is None or steps:
            reading = self._read_until(time.time() + wait)
            await (durable.idleness.wait(Wait("note"), reading) if durable and wait else attempt.act(reading))
            after, last = self._range()
            for scope in steps if last > after else ():
                scope.last_note = last
        else:
            self._takes += 1
            name = f"@notes {self._takes}"
            if wait > 0 and name not in durable.history.checkpoints:
                until = await durable.time_of(f"@wait {self._takes}", wait)
                # To fetch stored notes is work. Otherwise a replay could be suspended before it has them.
                await attempt.change(self._read_until(0))
                if not self._has_new and time.time() < until:
                    what = Wait("note", f"@wait {self._takes}", self._range()[0], until)
                    await durable.idleness.wait(what, self._read_until(until))
            is_new = name not in durable.history.checkpoints
            if is_new:
                await attempt.work(durable.order.until_due(NEW))
                durable.history.passed(Wait("note", n=self._range()[0]))
            after, last = await durable.step(name, self._find)
            if is_new:
                durable.history.is_behind = False
            if self._after < last:
                await attempt.change(self._read_until(0))
        taken = [event for event in self._unread if after < event["n"] <= last]
        self._unread, attempt.last_note = [event for event in self._unread if event["n"] > last], last
        return [await attempt.content_of(event) for event in taken]

    def _range(self) -> list[int]:
        """The number of the last note that was given, and of the last one that was read."""
        durable = self._attempt.durable
        after = max(self._attempt.last_note or 0, durable.last_note_used if durable else 0)
        return [after, max([after, *(event["n"] for event in self._unread[-1:])])]

    @property
    def _has_new(self) -> bool:
        after, last = self._range()
        return last > after

    async def _find(self) -> list[int]:
        await self._attempt.act(self._read_until(0))
        return self._range()

    async def _read_until(self, until: float) -> None:
        """Reads all notes so far. If none is new, it waits for one until that time."""
        while True:
            page = await self._attempt.read("note", self._after, 0 if self._has_new else until)
            self._unread += [event for event in page["steps"] if event["n"] > self._after]
            self._after = max(self._after, page["after"])
            if page["after"] >= page["task"]["steps"] and (self._has_new or time.time() >= until):
                return
