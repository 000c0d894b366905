"""A web server keeps only the id of a task, and finds its handle again for each request."""

import contextlib
import os

import pydantic
import pytest
from support import until, until_sync

import flowbus
from flowbus import capability


class Verdict(pydantic.BaseModel):
    answer: str


def test_another_instance_finds_a_typed_handle_and_answers_its_question(url, name):
    review = capability(name, result=Verdict)
    with flowbus.sync.connect(url, owner=name) as first, flowbus.sync.connect(url, owner=name) as second:
        first.work(review)(lambda task: Verdict(answer=task.ask({"change": 17})))
        first.task(review, id="one")
        found = second.find_task(review, "one")
        assert until_sync(found.question).data == {"change": 17}
        found.answer("yes")
        assert found.question() is None
        assert found.result().data == Verdict(answer="yes")
        assert found.question() is None
        assert second.tasks(to=review, id="one")[0].result().data == {"answer": "yes"}
        with pytest.raises(flowbus.BadValue, match="SCHEMA_MISMATCH"):
            second.find_task(capability(name, result=int), "one").result()


async def test_only_the_same_asker_target_and_id_find_a_task(url, name):
    async with flowbus.connect(url) as bus, flowbus.connect(url, agent_id=name) as other:
        await bus.task(capability(name), id="one", wait_for_worker=True)
        assert await other.find_task(capability(name), "one") is None
        assert await bus.find_task(name, "one") is None
        assert await bus.find_task(capability(name), "on") is None
        for to, id in [(capability(name), None), (None, "one")]:
            with pytest.raises(flowbus.BadValue):
                await bus.find_task(to, id)


async def test_an_archived_task_is_found(start_broker):
    async with flowbus.connect(start_broker("--task-age", "1s", "--archive-age", "1h").url) as bus:
        bus.work("echo")(lambda task: task.data)
        await (await bus.task(capability("echo"), 7, id="one")).result()

        async def is_archived():
            return not await bus.tasks(id="one")

        await until(is_archived)
        assert (await (await bus.find_task(capability("echo"), "one")).result()).data == 7


@pytest.mark.parametrize(("size", "key"), [(40_000, None), (200_000, os.urandom(32))], ids=["pages", "large"])
async def test_a_stale_handle_gets_the_open_question_and_answers_no_later_one(url, name, size, key):
    async with flowbus.connect(url, **({"encryption_key": key} if key else {})) as bus:
        bus.work(name)(lambda task: [task.ask([number, "x" * size]) for number in range(10)])
        stale = await bus.task(capability(name), id="one")
        fresh = await bus.find_task(capability(name), "one")
        for number in range(9):
            await until(fresh.question)
            if number == 8:
                assert (await stale.question()).data == [8, "x" * size]
            await fresh.answer("yes")
        await until(fresh.question)
        with pytest.raises(flowbus.FlowbusError, match="NO_QUESTION"):
            await stale.answer("late")
        await fresh.cancel()


async def test_a_found_handle_does_not_answer_a_later_task_with_its_id(start_broker):
    async with flowbus.connect(start_broker("--task-age", "1s", "--archive-age", "1s").url) as bus:
        bus.work("pay")(lambda task: task.ask(task.data))
        first = await bus.task(capability("pay"), 5, id="one")
        await until(first.question)
        stale = await bus.find_task(capability("pay"), "one")
        await first.answer("yes")

        async def asks_again():
            with contextlib.suppress(flowbus.FlowbusError):  # The id is taken until its record expires.
                return await (await bus.task(capability("pay"), 5000, id="one")).question()

        await until(asks_again)
        with pytest.raises(flowbus.FlowbusError, match="UNKNOWN_TASK"):
            await stale.answer("yes")
        assert await asks_again()
