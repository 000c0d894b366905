"""Tasks that wait for children, are cancelled or fail for good, and workers that drain."""

import asyncio
import threading

import pytest
from support import until

import flowbus
from flowbus import FlowbusError, capability


async def test_the_timeout_counts_work_and_not_the_wait_for_a_child(url, name):
    approvals = []
    async with flowbus.connect(url) as bus:

        @bus.work(f"{name}-approve")
        async def approve(task):
            # This task begins after the parent, and has the same timeout.
            with pytest.raises(FlowbusError, match="timeout"):
                await (await bus.task(capability(name), "witness")).result()
            return "yes"

        @bus.work(name, timeout=2)
        async def release(task):
            if task.text() == "parent":
                approvals.append((await (await task.subtask(capability(f"{name}-approve"))).result()).data)
            await asyncio.Event().wait()

        with pytest.raises(FlowbusError, match="timeout"):
            await (await bus.task(capability(name), "parent")).result()
        assert approvals == ["yes"]


async def test_a_bus_that_drains_takes_the_children_of_its_tasks_and_nothing_else(url, name):
    stage, may_go_on = capability(f"{name}-stage"), threading.Event()
    async with flowbus.connect(url) as asker, flowbus.connect(url) as worker:
        worker.work(stage.name)(lambda task: task.text())

        @worker.work(name)
        def pipeline(task):
            task.progress("begun")
            may_go_on.wait()
            return "".join(task.subtask(stage, part).result().text() for part in "abc")

        handle = await asker.task(capability(name))
        await anext(aiter(handle))
        assert not await worker.drain(timeout=0)
        await worker.agents()  # The broker has seen the drain once it answers a later call.
        foreign = await asker.task(stage, "foreign")
        may_go_on.set()
        assert await worker.drain()
        assert (await handle.result()).data == "abc"
        assert (await foreign.refresh()).attempts == 0


async def test_a_cancelled_handler_frees_its_key_at_its_end(url, name):
    begun, cleaned, may_end = [], [], threading.Event()
    async with flowbus.connect(url) as bus:

        @bus.work(name, concurrency=4)
        def chat(task):
            begun.append(task.id)
            if task.id == "hangs":
                may_end.wait()
            elif task.id == "ends":
                with pytest.raises(FlowbusError):
                    task.notes(wait=60)
                cleaned.append(list(begun))

        for key in ("hangs", "ends"):
            handle = await bus.task(capability(name), id=key, key=key)
            await until(lambda key=key: key in begun)
            await bus.task(capability(name), id=f"after {key}", key=key)
            await handle.cancel()
        await until(lambda: "after ends" in begun)
        assert cleaned == [["hangs", "ends"]]
        assert "after hangs" not in begun
        may_end.set()
        await until(lambda: "after hangs" in begun)


@pytest.mark.parametrize("is_async", [True, False])
async def test_fail_ends_a_task_despite_retry(url, name, is_async):
    async def refuse(task):
        await task.fail(ValueError("bad prompt"))

    async with flowbus.connect(url) as bus:
        bus.work(name)(refuse if is_async else lambda task: task.fail("bad prompt"))
        handle = await bus.task(capability(name), retry=True)
        with pytest.raises(FlowbusError, match="bad prompt"):
            await handle.result()
        assert handle.record.attempts == 1


async def test_a_cancelled_task_runs_again(url, name):
    async with flowbus.connect(url) as bus:
        handle = await bus.task(capability(name), "change 17", wait_for_worker=True)
        await handle.cancel()
        bus.work(name)(lambda task: task.text())
        await handle.retry()
        assert (await handle.result()).data == "change 17"


async def test_the_child_of_an_urgent_task_overtakes_the_queue(url, name):
    stage, order = capability(f"{name}-stage"), []
    async with flowbus.connect(url) as bus:

        @bus.work(name)
        async def answer(task):
            await task.subtask(stage, "urgent", wait_for_worker=True)

        await bus.task(stage, "batch", wait_for_worker=True)
        await (await bus.task(capability(name), priority="critical")).result()
        bus.work(stage.name)(lambda task: order.append(task.text()))
        await until(lambda: len(order) == 2)
        assert order == ["urgent", "batch"]
