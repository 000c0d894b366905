"""`tenant_concurrency` and `replace` against a real broker."""

import asyncio

import pytest

import flowbus
from flowbus import FlowbusError, capability


@pytest.mark.parametrize("durable", [False, True])
async def test_parents_and_their_subtasks_keep_the_limit_of_their_tenant(url, name, durable):
    running, counts = set(), []

    async def work(task):
        running.add(task.address)
        counts.append(len(running))
        await asyncio.sleep(0.01)
        running.remove(task.address)

    async def handler(task):
        await work(task)
        if task.data == "parent":
            await (await task.subtask(capability(name), "child")).result()
            await work(task)

    async with flowbus.connect(url) as bus:
        bus.work(name, concurrency=10, durable=durable)(handler)
        options = {"tenant": "acme", "tenant_concurrency": 2}
        tasks = await asyncio.gather(*(bus.task(capability(name), "parent", **options) for _ in range(6)))
        await asyncio.gather(*(task.result() for task in tasks))
        assert (max(counts), tasks[0].record.tenant_concurrency) == (2, 2)
        with pytest.raises(FlowbusError, match=r"BAD_OPTION.*tenant_concurrency"):
            await bus.task(capability(name), tenant_concurrency=0)


async def test_a_held_answer_and_a_held_result_outlast_a_second_read(url, name):
    leaf_ends, busy_ends, begun = asyncio.Event(), asyncio.Event(), []

    async def leaf(task):
        await leaf_ends.wait()
        return "result"

    async def handler(task):
        if task.data == "busy":
            begun.append("busy")
            return await busy_ends.wait()
        if task.data == "asks":
            value = await task.ask("Go on?")
        else:
            value = (await (await task.subtask(capability(f"{name}-leaf"))).result()).data
        begun.append(value)
        return value

    async with flowbus.connect(url) as bus:
        bus.work(f"{name}-leaf")(leaf)
        bus.work(name, concurrency=5, durable=True, suspend_after=60)(handler)
        kinds = ["asks", "parent", "busy"]
        tasks = [await bus.task(capability(name), kind, tenant_concurrency=1) for kind in kinds]
        async for step in tasks[2]:
            if step.kind == "begin":
                break
        leaf_ends.set()
        await tasks[0].answer("answer")
        await asyncio.sleep(3.3)  # The broker holds a read for 3 s, and then lets the worker read again.
        assert begun == ["busy"]
        busy_ends.set()
        assert [(await task.result()).data for task in tasks[:2]] == ["answer", "result"]


async def test_only_the_highest_order_of_a_key_runs(url, name):
    async with flowbus.connect(url) as bus:
        options = {"key": "ticket", "wait_for_worker": True}
        first = await bus.task(capability(name), "first", replace=True, **options)
        newest, late = [
            await bus.task(capability(name), order, replace=flowbus.Replace(order, within=60), **options)
            for order in (2, 1)
        ]
        bus.work(name)(lambda task: task.data)
        assert (await newest.result()).data == 2
        for replaced in (first, late):
            with pytest.raises(FlowbusError, match=f"TASK_CANCELLED.*replaced by {newest.address}"):
                await replaced.result()
            assert replaced.record.replaced_by == newest.address
        with pytest.raises(FlowbusError, match=r"BAD_OPTION.*key"):
            await bus.task(capability(name), replace=True)
