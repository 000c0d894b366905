"""The secrets in a handler's error reach neither the asker, nor the broker, nor the log."""

import asyncio
import urllib.request

import pytest
from support import until

import flowbus

KEY = "AIza" + "Sy0123456789"


def fail(_):
    raise OSError(f"https://llm.example.com/v1?key={KEY} has hung up")


async def test_a_failed_task_request_and_job_show_no_key(url, name, caplog):
    def read(path):
        with urllib.request.urlopen(f"{url.replace('ws', 'http')}{path}") as answer:
            return answer.read().decode()

    async def letters():
        text = await asyncio.to_thread(read, "/v1/dead-letters")
        return text if f'"topic":"{name}.jobs"' in text else None

    async with flowbus.connect(url) as bus:
        bus.work(name)(fail)
        await bus.subscribe(f"{name}.jobs", fail, group=name, max_attempts=1)
        task = await bus.task(flowbus.capability(name), "x", wait_for_worker=True)
        with pytest.raises(flowbus.FlowbusError, match=r"key=\*\*\* has hung up") as caught:
            await task.result()
        assert KEY not in str(caught.value.__cause__)
        await bus.publish(f"{name}.jobs", "x", assured=True)
        assert "key=*** has hung up" in await until(letters)
        bus.on_message(fail)
        with pytest.raises(flowbus.FlowbusError, match=r"key=\*\*\* has hung up"):
            await bus.request(bus.agent_id, "x")
    assert "key=*** has hung up" in caplog.text
    assert KEY not in caplog.text
