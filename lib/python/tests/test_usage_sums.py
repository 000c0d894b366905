"""`Bus.usage`."""

import asyncio
import time

import pytest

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
