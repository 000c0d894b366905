"""Labels, the filters of lists, and tasks that have moved to the archive."""

import asyncio
import re
import secrets
import urllib.request
from datetime import datetime, timezone

import pytest
from support import until

import flowbus
import flowbus.sync


def archived(broker):
    with urllib.request.urlopen(f"http://127.0.0.1:{broker.port}/metrics") as page:
        return sum(map(int, re.findall(r"^flowbus_archive_tasks\S* (\d+)$", page.read().decode(), re.M)))


@pytest.mark.parametrize("key", [None, secrets.token_bytes(32)], ids=["plain", "encrypted"])
async def test_an_archived_task_is_found_read_followed_and_retried(start_broker, key):
    broker = start_broker("--shards", "4", "--min-shards", "4")
    echo, runs = flowbus.capability("echo"), []
    async with flowbus.connect(broker.url, **({"encryption_key": key} if key else {})) as bus:

        @bus.work("echo")
        async def work(task):
            runs.append(task.id)
            if runs == ["bad"]:
                raise ValueError("No quota left")
            await task.write("thinking")
            return [task.data, task.labels]

        bad = await bus.task(echo, "first", id="bad", tenant="acme")
        with pytest.raises(flowbus.FlowbusError):
            await bad.result()
        await asyncio.sleep(0.005)
        good = await bus.task(echo, "second", id="good", labels={"user": "u-17"})
        await good.result()

        async def check_filters():
            for filters, ids in [
                ({"labels": {"user": "u-17"}}, ["good"]),
                ({"since": datetime.fromtimestamp(good.record.created_at, timezone.utc)}, ["good"]),
                ({"until": good.record.created_at}, ["bad"]),
                ({"id_prefix": "go"}, ["good"]),
                ({"tenant": "acme"}, ["bad"]),
                ({"error": "left QUOTA"}, [] if key else ["bad"]),
                ({"history": True}, ["good", "bad"]),
            ]:
                assert [task.id for task in await bus.tasks(**filters)] == ids, filters

        await check_filters()
        await until(lambda: archived(broker) == 2)
        await check_filters()
        again = await bus.task(echo, "second", id="good")
        assert (await again.result()).data == ["second", {"user": "u-17"}]
        assert [step.kind async for step in again] == ["begin", "text", "done"]
        await bad.retry()
        assert (await bad.result()).data == ["first", {}]
        assert runs == ["bad", "good", "bad"]


def test_labels_work_without_async(url, name):
    with flowbus.sync.connect(url) as bus:
        bus.work(name)(lambda task: task.labels)
        assert bus.task(flowbus.capability(name), labels={"a": "1"}).result().data == {"a": "1"}
        assert [task.record.labels for task in bus.tasks(labels={"a": "1"})] == [{"a": "1"}]


async def test_bad_options_are_refused(url):
    async def code_of(call):
        with pytest.raises(flowbus.FlowbusError) as raised:
            await call
        return raised.value.code

    async with flowbus.connect(url) as bus:
        for options in [{"labels": ["a"]}, {"labels": {"a": 1}}, {"labels": {"a b": "1"}}, {"since": "2h"}]:
            assert await code_of(bus.tasks(**options)) == "BAD_OPTION", options
        assert await bus.tasks(labels={}) == []
