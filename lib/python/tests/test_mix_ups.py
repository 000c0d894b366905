"""A call does what its sender meant, or is refused."""

import os

import pytest
from support import until

import flowbus
from flowbus import FlowbusError, capability


@pytest.mark.parametrize("size", [10, 200_000], ids=["small", "large"])
@pytest.mark.parametrize("key", [{}, {"encryption_key": os.urandom(32)}], ids=["plain", "encrypted"])
async def test_a_known_id_needs_an_equal_input(url, name, size, key):
    async with flowbus.connect(url, **key) as bus:
        bus.work(name)(lambda task: task.data["euros"])
        text = "x" * size
        first = await bus.task(capability(name), {"euros": 1, "text": text}, id="one")
        await first.result()
        again = await bus.task(capability(name), {"text": text, "euros": 1.0}, id="one")
        assert (await again.result()).data == 1
        for euros in (900, True):
            with pytest.raises(FlowbusError, match="TASK_ID_TAKEN") as refusal:
                await bus.task(capability(name), {"euros": euros, "text": text}, id="one")
            assert refusal.value.details == {"address": first.address}


async def test_a_found_handle_answers_only_the_first_question_without_its_number(url, name):
    async with flowbus.connect(url) as bus:
        bus.work(name)(lambda task: [task.ask("Restart?"), task.ask("Delete?")])
        task = await bus.task(capability(name), id="one")

        async def click(text, **options):
            await (await bus.find_task(capability(name), "one")).answer(text, **options)

        await until(task.question)
        await click("yes")
        second = await until(task.question)
        with pytest.raises(FlowbusError, match=r"NO_QUESTION.*Delete") as refusal:
            await click("yes")
        assert refusal.value.details == {"question": second.n}
        await click("no", question=second.n)
        assert (await task.result()).data == ["yes", "no"]


async def test_a_task_waits_for_work_while_a_subscription_gets_the_messages_behind_it(url, name):
    async with flowbus.connect(url, agent_id=name) as payer, flowbus.connect(url) as bus:
        heard = []
        await payer.subscribe(flowbus.INBOX, lambda msg: heard.append(msg.data), mailbox=True)
        task = await bus.task(name, "pay")
        await bus.send(name, "hello", assured=True)
        await until(lambda: heard)
        payer.work()(lambda task: "paid")
        assert (await task.result()).data == "paid"
        assert heard == ["hello"]


async def test_a_worker_with_a_key_runs_a_plain_task_only_if_it_allows_that(url, name):
    async with flowbus.connect(url, encryption_key=os.urandom(32)) as worker, flowbus.connect(url) as bus:
        ran = []
        worker.work(name)(lambda task: ran.append("strict"))
        worker.work(f"{name}-open", allow_plain=True)(lambda task: ran.append("open"))
        with pytest.raises(FlowbusError, match="The task is not encrypted"):
            await (await bus.task(capability(name), wait_for_worker=True)).result()
        await bus.task(capability(f"{name}-open"), wait_for_worker=True)
        assert await until(lambda: ran) == ["open"]
