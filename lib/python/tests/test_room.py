"""Handlers whose subtasks do not fit into their mailbox."""

import asyncio

import pytest

import flowbus
from flowbus import capability


@pytest.mark.time_limit(120)
async def test_a_parent_waits_for_room_without_its_slot(start_broker):
    broker = start_broker("--mailbox-size", "256KiB")
    pages, most_open, submitted, done = 100, 0, 0, 0
    async with flowbus.connect(broker.url) as bus:

        @bus.work("split", concurrency=1)
        async def split(task):
            nonlocal most_open, submitted, done
            if task.text() != "all":
                done += 1
                return None
            children = []
            for page in range(pages):
                children.append(await task.subtask(capability("split"), "x" * 30_000, id=str(page)))
                submitted += 1
                most_open = max(most_open, submitted - done)
            return len(await asyncio.gather(*(child.result() for child in children)))

        assert (await (await bus.task(capability("split"), "all")).result()).data == pages
        assert 64 <= most_open < 80
