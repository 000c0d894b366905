"""`tenant_concurrency` and `replace` against a real broker."""

import asyncio

import pytest
from support import until

import flowbus
from flowbus import FlowbusError, capability
from flowbus._tasks.attempts.attempt import Attempt


@pytest.mark.parametrize("durable", [False, True])
async def test_parents_and_their_subtasks_keep_the_limit_of_their_tenant(url, name, durable):
    running, counts, is_reached = set(), [], asyncio.Event()

    async def work(task):
        running.add(task.address)
        counts.append(len(running))
        if len(running) == 2:
            is_reached.set()
        await is_reached.wait()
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


async def test_a_handler_frees_its_place_for_a_promise_and_waits_to_get_it_back(url, name, monkeypatch):
    refusals, log = [], []
    change_place = Attempt._change_place

    async def note_refusal(attempt, change):
        has_place = await change_place(attempt, change)
        if change == "take" and not has_place:
            refusals.append(change)
        return has_place

    monkeypatch.setattr(Attempt, "_change_place", note_refusal)

    async def handler(task):
        async def wait():
            log.append(await task.promise("paid"))

        if task.data == "waits":
            return await task.step("wait", wait)
        await bus.resolve(capability(name), "paid", "value", all_tenants=True)
        await until(lambda: refusals)
        log.append("resolver")

    async with flowbus.connect(url) as bus:
        bus.work(name, concurrency=5, durable=True)(handler)
        tasks = [
            await bus.task(capability(name), kind, tenant_concurrency=1) for kind in ("waits", "resolves")
        ]
        await asyncio.gather(*(task.result() for task in tasks))
        assert log == ["resolver", "value"]


@pytest.mark.parametrize("how", ["branch", "cancel"])
async def test_a_handler_counts_beside_its_question_and_after_its_cancel(url, name, how):
    has_begun, may_end, begun = asyncio.Event(), asyncio.Event(), []

    async def work():
        has_begun.set()
        try:
            await may_end.wait()
        finally:
            await may_end.wait()

    async def handler(task):
        begun.append(task.data)
        if task.data == "first":
            await (asyncio.gather(task.step("work", work), task.ask("Go on?")) if how == "branch" else work())

    async with flowbus.connect(url) as bus:
        bus.work(name, concurrency=5, durable=True)(handler)
        first, second = [
            await bus.task(capability(name), n, tenant_concurrency=1) for n in ("first", "second")
        ]
        await has_begun.wait()
        if how == "cancel":
            await first.cancel()
        else:
            async for step in first:
                if step.kind == "question":
                    break
        await (await bus.task(capability(name), "other", tenant="other")).result()
        assert begun == ["first", "other"]
        may_end.set()
        await second.result()


async def test_a_plain_handler_lends_its_slot_while_it_asks(url, name):
    async def handler(task):
        return await task.ask("Go on?") if task.data == "asks" else None

    async with flowbus.connect(url) as bus:
        bus.work(name)(handler)
        asks, later = [await bus.task(capability(name), n, tenant_concurrency=1) for n in ("asks", "later")]
        await later.result()
        await asks.answer("yes")
        assert (await asks.result()).data == "yes"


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
