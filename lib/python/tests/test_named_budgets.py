"""Budgets that tasks share by name."""

import asyncio

import httpx
import pytest
from support import until, until_sync

import flowbus
import flowbus.sync
from flowbus import Budget, FlowbusError, ModelUsage, capability

REQUEST = {"model": "m", "max_tokens": 1000, "messages": []}
ANSWER = {"type": "message", "role": "assistant", "model": "m", "usage": {"output_tokens": 1000}}


async def test_a_burst_of_parallel_calls_stays_within_the_budget(url, name):
    paid, submitted = [], asyncio.Event()

    async def serve(request):
        paid.append(request)
        await submitted.wait()
        return httpx.Response(200, json=ANSWER)

    async def work(task):
        client = task.http_client(httpx, transport=httpx.MockTransport(serve))
        await asyncio.gather(*(client.post("http://127.0.0.1/messages", json=REQUEST) for _ in range(2)))

    async with flowbus.connect(url, owner=name) as bus:

        async def has_used(tokens):
            # A task's result waits only briefly for the counter.
            return (await bus.budget(name)).used == tokens

        bus.work(name, concurrency=10)(work)
        budget = Budget(name=name, tokens=5500)
        tasks = [await bus.task(capability(name), "", budget=budget) for _ in range(10)]
        await until(lambda: len(paid) == 5)
        assert (await bus.budget(name)).reserved > 5000
        submitted.set()
        await asyncio.gather(*(task.result() for task in tasks), return_exceptions=True)
        await until(lambda: has_used(5000))
        counter = await bus.budget(name)
        models = {"m": ModelUsage(5, 0, 5000, 0, ms=counter.models["m"].ms)}
        assert (len(paid), counter.used, counter.models) == (5, 5000, models)
        with pytest.raises(FlowbusError, match="has 500 left"):
            await bus.task(capability(name), "", budget=budget)
        failed = next(task for task in tasks if task.record.state == "failed")
        assert failed.record.budget == Budget(name=name)
        await failed.retry(budget=Budget(tokens=10_000))
        await failed.result()
        await until(lambda: has_used(7000))


def test_the_blocking_bus_counts_calls_outside_its_client(url, name):
    def work(task):
        task.check_budget()
        task.add_usage("image", output=7)

    with flowbus.sync.connect(url, owner=name) as bus:
        bus.work(name)(work)
        assert bus.budget(name) is None
        bus.task(capability(name), "", budget=Budget(name=name, tokens=7)).result()
        until_sync(lambda: bus.budget(name).used == 7)
        with pytest.raises(FlowbusError, match="named budget's tokens"):
            bus.task(capability(name), "", budget=Budget(name=name))
