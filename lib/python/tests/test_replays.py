"""The order of a replay, tools, waits inside steps, and the end of a waiting handler."""

import asyncio
import concurrent.futures
import os
import time

import httpx
import pytest
from support import until
from test_durable import DURABLE
from test_models import post

import flowbus
from flowbus import FlowbusError, capability


@pytest.mark.parametrize("seed", [1, 2, 3])
async def test_a_replay_gets_all_results_in_the_order_in_which_they_first_ended(twice, name, seed):
    orders = []

    async def work(task):
        async def child(n, seconds):
            await (await task.subtask(capability(f"{name}-pause"), seconds, id=n)).result()

        kinds = [
            lambda n, seconds: task.step(n, asyncio.sleep, seconds),
            task.sleep,
            child,
            lambda n, _: task.ask(n),
        ]
        order = []

        async def branch(first):
            for n in range(first, first + 4):
                await kinds[(n + 1) * 7919 * seed % 11 % 4](str(n), (n + seed) * 37 % 50 / 1000)
                order.append(n)

        await asyncio.gather(*map(branch, range(0, 20, 4)))
        orders.append(order)
        await task.notes(wait=3600)

    await twice(work)
    assert orders == [orders[0]] * 2


async def test_an_answer_of_a_model_wins_its_race_again(twice, model):
    winners = []

    async def work(task):
        slow = asyncio.ensure_future(task.step("slow", until, lambda: bool(winners)))
        quick = asyncio.ensure_future(post(task.http_client(httpx), model))
        done, _ = await asyncio.wait([slow, quick], return_when=asyncio.FIRST_COMPLETED)
        winners.append(done == {quick})
        await slow
        await task.notes(wait=3600)

    await twice(work)
    assert winners == [True, True]


async def test_the_threads_of_a_plain_def_keep_their_order(twice):
    orders = []

    def work(task):
        order = []

        def branch(n):
            def wait():
                while len(order) < 2 - n:
                    time.sleep(0.005)

            task.step(str(n), wait)
            order.append(n)

        with concurrent.futures.ThreadPoolExecutor(3) as pool:
            list(pool.map(branch, range(3)))
        orders.append(order)
        task.notes(wait=3600)

    await twice(work)
    assert orders == [[2, 1, 0]] * 2


async def test_equal_tool_calls_run_once_each_with_a_key_of_their_own(twice):
    keys, results = [], []

    def refund(order, key):
        keys.append(key)
        return len(keys)

    def work(task):
        given = {"to": "a", "order": 17} if results else {"order": 17, "to": "a"}
        results.append(
            [
                task.tool("refund", given, refund, 17, id=id)
                for id in (os.urandom(4).hex(), "same", "same", None)
            ]
        )
        for wrong in [("@a", 1, int), ("a" * 81, 1, int), ("a", object(), int), ("a", 1, 1)]:
            with pytest.raises(FlowbusError, match="BAD_OPTION"):
                task.tool(*wrong)
        task.notes(wait=3600)

    await twice(work)
    assert (results, len(set(keys))) == ([[1, 2, 3, 4]] * 2, 4)


async def test_a_step_that_waits_frees_its_slot_and_stops_the_clock(url, name):
    tries = []
    async with flowbus.connect(url) as bus:

        @bus.work(name, timeout=1, **DURABLE)
        async def work(task):
            async def tool():
                tries.append(time.time())
                assert len(tries) > 1
                child = await task.subtask(capability(name), "child")
                return [
                    (await child.result()).data,
                    await task.ask("Delete it?"),
                    (await task.notes(wait=60))[0].data,
                ]

            return task.data or await task.step("tool", tool, retry=2, backoff=0)

        async def is_asking():
            return (await handle.refresh()).question is not None

        handle = await bus.task(capability(name))
        await until(is_asking)
        await until(lambda: time.time() > tries[0] + 1.2)
        await handle.answer("yes")
        assert (await (await bus.task(capability(name), "other")).result()).data == "other"
        await handle.send("note")
        assert ((await handle.result()).data, len(tries)) == (["child", "yes", "note"], 2)


async def test_a_cancel_reaches_a_handler_that_waits(url, name):
    ends = []
    async with flowbus.connect(url) as bus:

        @bus.work(name, durable=True, suspend_after=60)
        async def work(task):
            try:
                await task.ask("Go on?")
            finally:
                ends.append(task.suspended)

        async def is_asking():
            return (await handle.refresh()).question is not None

        handle = await bus.task(capability(name))
        await until(is_asking)
        await handle.cancel()
        await until(lambda: ends == [False])


@pytest.mark.parametrize("make", [object, lambda: bytes(17 * 2**20)])
async def test_a_result_that_cannot_be_stored_is_not_tried_again(url, name, make):
    mails = []
    async with flowbus.connect(url) as bus:

        @bus.work(name, durable=True)
        async def work(task):
            def mail():
                mails.append(task.attempt)
                return make()

            await task.step("outer", lambda: task.step("mail", mail, retry=True), retry=True)

        with pytest.raises(FlowbusError, match="TASK_FAILED"):
            await (await bus.task(capability(name), retry=True)).result()
    assert mails == [1]
