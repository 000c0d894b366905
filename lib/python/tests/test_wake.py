"""An admin's `wake` ends the waits of a Python worker, against a real broker."""

import asyncio
import os

import httpx
import pytest
from test_durable import DURABLE, suspended

import flowbus
from flowbus import capability

DAY = 86_400


@pytest.mark.parametrize("key", [None, os.urandom(32)], ids=["plain", "encrypted"])
async def test_a_wake_ends_a_sleep_beside_a_step_and_times_a_question_out(url, name, key):
    steps = []
    async with (
        flowbus.connect(url, **({"encryption_key": key} if key else {})) as bus,
        httpx.AsyncClient(base_url=url.replace("ws", "http", 1), trust_env=False) as admin,
    ):

        @bus.work(name, **DURABLE)
        async def work(task):
            await task.write("Before. ")
            await asyncio.gather(task.sleep("day", DAY), task.step("beside", steps.append, "beside"))
            await task.write("After.")
            with pytest.raises(TimeoutError):
                await task.ask("Anybody?", timeout=DAY)
            return await task.ask("Without a limit?")

        async def wake(wait):
            await suspended(handle, wait)
            return await admin.post(f"/v1/tasks/{handle.address}/wake")

        handle = await bus.task(capability(name))
        (await wake("time")).raise_for_status()
        (await wake("answer")).raise_for_status()
        assert (await wake("answer")).json()["code"] == "NO_TIMED_WAIT"
        await handle.answer("yes")
        assert ((await handle.result()).data, steps) == ("yes", ["beside"])
        assert "".join([step.text() async for step in handle if step.kind == "text"]) == "Before. After."
