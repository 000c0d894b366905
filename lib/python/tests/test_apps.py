"""What a web server does with the tasks of its users, against a real broker."""

import pytest
from test_durable import DURABLE, answer, suspended

import flowbus
from flowbus import FlowbusError, capability


async def test_the_id_of_another_tenant_is_refused(url, name):
    async with flowbus.connect(url) as bus:
        bus.work(name)(lambda task: task.data)
        await bus.task(capability(name), "first", id="invoice", tenant="acme")
        with pytest.raises(FlowbusError, match=r"BAD_OPTION.*another tenant"):
            await bus.task(capability(name), "second", id="invoice", tenant="globex")
        again = await bus.task(capability(name), "first", id="invoice", tenant="acme")
        assert (await again.result()).data == "first"


async def test_a_handle_answers_only_the_question_that_it_has_read(url, name):
    async with flowbus.connect(url) as bus:
        bus.work(name, **DURABLE)(lambda task: [task.ask("5 euros?"), task.ask("5,000 euros?")])
        refreshed, looped, watching = [await bus.task(capability(name), id="pay") for _ in range(3)]
        async for step in looped:
            if step.kind == "question":
                break
        await suspended(refreshed, "answer")
        [listed] = await bus.tasks(id="pay")
        await looped.answer("yes")
        await suspended(watching, "answer")
        for handle in (refreshed, looped, listed):
            with pytest.raises(FlowbusError, match="NO_QUESTION"):
                await handle.answer("yes")
        await answer(listed, "no")
        assert (await listed.result()).data == ["yes", "no"]


async def test_all_turns_include_the_cancelled_and_failed_ones(url, name):
    async with flowbus.connect(url) as bus:

        @bus.work(name, **DURABLE)
        def chat(task):
            if task.data == "fail":
                task.fail("no")
            turns = [[turn.input, turn.result, turn.state] for turn in task.turns(all=True) + task.turns()]
            task.ask("Go?")
            return turns

        def say(text):
            return bus.task(capability(name), text, conversation="c", key="c")

        await answer(await say("hello"), "yes")
        await say("fail")
        await suspended(stopped := await say("refund"), "answer")
        await stopped.cancel()
        await answer(last := await say("go on"), "yes")
        done = ["hello", [], "done"]
        assert (await last.result()).data == [
            done,
            ["fail", None, "failed"],
            ["refund", None, "cancelled"],
            done,
        ]


async def test_lists_take_the_target_of_a_record(url, name):
    async with flowbus.connect(url, agent_id=name) as bus:
        for target in (capability(name), f"{name}-other", "agent:7"):
            handle = await bus.task(target, conversation="c", wait_for_worker=True)
            for to in (handle.record.to, target):
                await bus.schedule("nightly", target, every=86_400, wait_for_worker=True)
                found = [await bus.tasks(to=to), await bus.turns(to, "c"), await bus.schedules(to=to)]
                await bus.unschedule("nightly", to)
                assert ([len(each) for each in found], await bus.schedules()) == ([1, 1, 1], [])
