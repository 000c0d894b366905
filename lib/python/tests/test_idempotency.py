"""A name stands for one content, an answer counts for one question, and nothing confirmed is dropped."""

import asyncio
import os
import time

import pydantic
import pytest
from support import until

import flowbus
from flowbus import FlowbusError, capability

KEYS = pytest.mark.parametrize("key", [{}, {"encryption_key": os.urandom(32)}], ids=["plain", "encrypted"])


async def data_of(asking):
    return (await (await asking).result()).data


async def code_of(call):
    with pytest.raises(FlowbusError) as refusal:
        await call
    return refusal.value.code


@KEYS
async def test_a_program_that_starts_again_finds_its_names(url, name, key):
    to = capability(name)
    sends = [
        lambda bus, text: bus.publish(name, text, assured=True, id="one"),
        lambda bus, text: bus.resolve(to, "one", text),
    ]
    async with flowbus.connect(url, **key) as first, flowbus.connect(url, **key) as second:
        first.work(name)(lambda task: task.idempotency_key)
        await first.subscribe(name, lambda _: None, group="clerks")
        assert await data_of(first.task(to, "a", id="one")) == await data_of(second.task(to, "a", id="one"))
        assert await code_of(second.task(to, "b", id="one")) == "TASK_ID_TAKEN"
        for send in sends:
            assert [(await send(bus, "a")).duplicate for bus in (first, second)] == [False, True]
            assert await code_of(send(second, "b")) == "NAME_TAKEN"


@KEYS
async def test_a_subtask_id_stands_for_one_payload_until_a_fresh_retry(url, name, key):
    echo, inputs = capability(f"{name}-echo"), iter("ab")
    async with flowbus.connect(url, **key) as bus:
        bus.work(echo)(lambda task: task.data)

        @bus.work(name, durable=True)
        async def work(task):
            result = await data_of(task.subtask(echo, next(inputs), id="one"))
            if result == "a":
                raise ValueError(await code_of(task.subtask(echo, "other", id="one")))
            return result

        task = await bus.task(capability(name))
        with pytest.raises(FlowbusError, match="TASK_ID_TAKEN"):
            await task.result()
        await task.retry(fresh=True)
        assert (await task.result()).data == "b"


async def test_links_need_their_questions_where_two_are_asked_at_once(url, name):
    async with flowbus.connect(url) as bus:

        @bus.work(name, durable=True)
        async def work(task):
            async def approve(question):
                await task.share(**({"question": question} if task.data == "named" else {"answer": True}))
                return await task.ask(question)

            return await asyncio.gather(approve("40?"), approve("9000?"))

        with pytest.raises(FlowbusError, match="the wrong one"):
            await data_of(bus.task(capability(name), "unnamed"))
        named = bus.task(capability(name), "named", on_question=lambda question: question.data)
        assert await data_of(named) == ["40?", "9000?"]


async def test_a_late_answer_is_refused_without_a_worker(url, name):
    async with flowbus.connect(url) as bus, flowbus.connect(url) as worker:
        worker.work(name, durable=True)(lambda task: task.ask("Buy?", timeout=1))
        task = await bus.task(capability(name), wait_for_worker=True)
        question = await until(task.question)
        await worker.close()
        await until(lambda: time.time() > question.at + 1.1)
        assert await code_of(task.answer("yes")) == "NO_QUESTION"


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
async def test_a_call_without_await_fails_its_task(url, name):
    async with flowbus.connect(url) as bus:

        @bus.work(name)
        def plain(task):
            if task.data == "runs":
                asyncio.run(bus.publish(name, "mail"))
            else:
                bus.publish(name, "mail")

        @bus.work(f"{name}-race")
        async def race(task):
            async def later(call):
                await asyncio.sleep(60)
                await call

            loser = asyncio.create_task(later(task.progress("never")))
            await asyncio.sleep(0)
            loser.cancel()
            await asyncio.wait([loser])

        await data_of(bus.task(capability(name), "runs"))
        await data_of(bus.task(capability(f"{name}-race")))
        with pytest.raises(FlowbusError, match=r"test_idempotency\.py:\d+ is never awaited"):
            await data_of(bus.task(capability(name), "drops"))


class Price(pydantic.BaseModel):
    cents: int

    @pydantic.field_validator("cents")
    @classmethod
    def from_euros(cls, euros):
        return euros * 100


async def test_a_typed_result_that_would_arrive_changed_fails_its_task(url, name):
    prices = capability(name, result=list[Price])
    async with flowbus.connect(url) as bus:
        bus.work(prices)(lambda task: [Price(cents=40)] if task.data else [{"cents": 40}])
        assert (await data_of(bus.task(prices, False)))[0].cents == 4000
        with pytest.raises(FlowbusError, match=r"result\[\]\.cents would reach the asker"):
            await data_of(bus.task(prices, True))


async def test_a_step_that_blocks_the_loop_beyond_its_timeout_fails(url, name):
    async with flowbus.connect(url) as bus:

        @bus.work(name, durable=True)
        async def work(task):
            await task.step("slow", time.sleep, 0.1, timeout=0.01)

        with pytest.raises(FlowbusError, match=r"TIMEOUT.*asyncio\.to_thread"):
            await data_of(bus.task(capability(name)))


async def test_the_default_limit_of_turns_is_a_gap(url, name):
    async with flowbus.connect(url) as bus:
        bus.work(name, durable=True)(lambda task: list(task.turns().gaps))
        gaps = [await data_of(bus.task(capability(name), n, conversation="ann")) for n in range(22)]
        assert gaps[20:] == [[], ["limit"]]
        assert (await bus.turns(capability(name), "ann", limit=20)).gaps == ()


async def test_a_job_comes_again_if_its_handler_returns_because_it_is_lost(url, name):
    attempts = []

    async def handle(job):
        attempts.append(job)
        if len(attempts) == 1:
            job._job._timer.cancel()  # It renews the lease.
            await until(lambda: job.is_lost)

    async with flowbus.connect(url) as bus:
        await bus.subscribe(name, handle, group="ocr", lease=1, concurrency=1)
        await bus.publish(name, "book", assured=True)
        await until(lambda: len(attempts) == 2)
