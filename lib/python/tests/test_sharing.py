"""Links to tasks, on a real broker."""

import asyncio
import urllib.error
import urllib.request

import pytest
from test_encryption import OLD

import flowbus
from flowbus import FlowbusError, capability


def status_of(url, body=None):
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, body) as response:
            return response.status
    except urllib.error.HTTPError as error:
        with error:
            return error.code


async def test_a_link_of_a_handler_answers_and_the_asker_withdraws_links(url, name):
    async with flowbus.connect(url) as bus:

        @bus.work(name)
        def work(task):
            return task.ask(task.share(answer=True, ttl=60))

        task = await bus.task(capability(name), 1)
        async for step in task:
            if step.kind == "question":
                link = step.data
                assert await asyncio.to_thread(status_of, f"{link}/answer?question={step.n}", b"yes") == 200
        own = await task.share()
        await task.unshare(link)
        assert [status_of(f"{each}/events") for each in (link, own)] == [404, 200]
        await task.unshare()
        assert status_of(f"{own}/events") == 404
        assert (await task.share(origin="https://bus.example/")).startswith("https://bus.example/v1/links/")


@pytest.mark.parametrize("whose", ["own", "subtask"])
async def test_a_step_cannot_store_a_link(url, name, whose):
    async with flowbus.connect(url) as bus:

        @bus.work(name, durable=True)
        async def work(task):
            part = capability(f"{name}-part")
            shared = task if whose == "own" else await task.subtask(part, 1, wait_for_worker=True)

            async def mail():
                return {"sent": f"Open {await shared.share()}"}

            await task.step("mail", mail, retry=True)

        with pytest.raises(FlowbusError, match="step mail cannot be stored: it has a link"):
            await (await bus.task(capability(name), 1)).result()


async def test_an_encrypted_task_refuses_links(url, name):
    async with flowbus.connect(url, encryption_key=OLD) as bus:
        task = await bus.task(capability(name), 1, wait_for_worker=True)
        with pytest.raises(FlowbusError, match="encrypted"):
            await task.share()
