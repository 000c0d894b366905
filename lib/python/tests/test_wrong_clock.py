"""The times that a task has stored follow the broker's clock, which runs in a process of its own."""

import asyncio
import datetime
import time

import pytest
from support import until
from test_durable import DURABLE

import flowbus
from flowbus import capability

HOUR = 3600
real_time = time.time
WAITS = {
    "question": lambda task: task.ask("Ship it?", timeout=HOUR),
    "sleep": lambda task: task.sleep("rest", HOUR),
    "date": lambda task: task.sleep("rest", datetime.datetime.fromtimestamp(real_time() + HOUR)),
}


@pytest.mark.parametrize("kind", WAITS)
async def test_a_wait_keeps_its_time_when_a_note_wakes_it_on_another_worker(url, name, kind, monkeypatch):
    error, notes = -2 * HOUR, [0]
    monkeypatch.setattr(time, "time", lambda: real_time() + error)

    async def follow(task):
        while True:
            notes.extend(note.data for note in await task.notes(wait=10 * HOUR))

    async def wait(task):
        await asyncio.gather(WAITS[kind](task), follow(task))

    async def is_suspended():
        return notes[-1] == sent and "note" in ((await handle.refresh()).suspended or {}).get("for", ())

    async with flowbus.connect(url) as bus:
        bus.work(name, **DURABLE)(wait)
        handle = await bus.task(capability(name))
        for sent, next_error in enumerate([2 * HOUR, -2 * HOUR, 0, 0]):
            await until(is_suspended)
            record = handle._record
            assert abs((record["suspended"]["until"] - record["createdAt"]) / 1000 - HOUR) < 60
            error = next_error
            await handle.send(sent + 1)
