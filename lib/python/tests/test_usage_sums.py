"""`Bus.usage`."""

import asyncio
import os
import time

import pytest
from support import until

import flowbus
from flowbus import FlowbusError, UsageRow, capability


async def test_usage_adds_up_its_pages(url, name):
    async def work(task):
        await task.add_usage("m", input=10, cached=8, output=2, ms=30)

    async with flowbus.connect(url, agent_id=name) as bus:

        async def run(tenant):
            await (await bus.task(capability(name), "", tenant=tenant)).result()

        bus.work(name, concurrency=50)(work)
        tenants = [f"t{i}" for i in range(300)]
        await asyncio.gather(*map(run, [None, *tenants]))
        rows = await bus.usage()
        assert [row.tenant for row in rows] == [None, *sorted(tenants)]
        assert rows[0] == UsageRow(1, 10, 2, 0, cached=8, ms=30, tokens=12, model="m")
        [row] = await bus.usage(by="to", to=capability(name), all=True)
        assert (row.to, row.calls, row.ms) == (f"capability:{name}", 301, 9030)
        assert await bus.usage(by=[], since=time.time() + 60) == [UsageRow(0, 0, 0, 0, tokens=0)]
        with pytest.raises(FlowbusError, match="by"):
            await bus.usage(by="price")


async def test_usage_outside_steps_counts_once_in_all_replays(url, name):
    async def work(task):
        for _ in range(task.attempt + 1):
            await task.add_usage("m", input=10, ms=task.attempt)
        await task.step("inner", lambda: task.add_usage("m", input=10))
        await task.sleep("pause", 0.05)
        if task.attempt == 1:
            raise RuntimeError("Once more.")

    async with flowbus.connect(url, agent_id=name) as bus:
        bus.work(name, durable=True, suspend_after=0)(work)
        task = await bus.task(capability(name), "", retry=2)
        await task.result()
        assert (task.record.usage.calls, task.record.usage.input) == (4, 40)


async def test_usage_says_from_which_time_on_it_is_complete(start_broker):
    broker = start_broker("--archive-size", "1MiB")

    async def work(task):
        await task.add_usage("m", input=1)
        return os.urandom(60_000)

    async with flowbus.connect(broker.url) as bus:

        async def complete_since():
            return (await bus.usage(to=capability("paid"))).complete_since

        bus.work("paid")(work)
        assert await complete_since() is None
        for _ in range(24):
            await (await bus.task(capability("paid"))).result()
        assert (await until(complete_since)).timestamp() <= time.time()
