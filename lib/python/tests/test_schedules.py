"""Schedules and tenants, on a real broker."""

import asyncio
import time

import pytest
from support import until
from test_encryption import OLD
from test_line import SECRET, token_for

import flowbus
from flowbus import BadValue, FlowbusError, capability

IDLE = {"every": 3600, "wait_for_worker": True}


async def test_a_due_run_has_the_options_of_its_schedule_and_the_next_does_not_overlap(url, name):
    async with flowbus.connect(url, agent_id=name) as bus:
        seen = asyncio.Queue()

        @bus.work(name)
        async def work(task):
            seen.put_nowait((task.data, task.sender, task.labels, task.headers, task.traceparent))
            await asyncio.Event().wait()

        async def runs():
            [found] = await bus.schedules()
            return len(found.runs) == 2 and found.runs

        flowbus.traceparent.set(f"00-{'1' * 32}-{'2' * 16}-01")
        options = {"labels": {"a": "1"}, "headers": {"b": "2"}, "deadline": 600}
        made = await bus.schedule("tick", capability(name), [1], every=1, **options)
        assert (made.every, made.owner, made.next_at) == (1, name, pytest.approx(time.time(), abs=30))
        assert await seen.get() == ([1], name, {"a": "1"}, {"b": "2"}, None)
        second, first = await until(runs)
        assert (first.due_at, first.task["state"], second.skipped) == (made.next_at, "working", "overlap")
        [task] = await bus.tasks(id=first.task["id"])
        assert task.record.deadline_at - task.record.created_at == pytest.approx(600, abs=1)
        with pytest.raises(FlowbusError, match="SCHEDULE_BUSY"):
            await made.run()
        await made.remove()
        await task.cancel()


def test_the_blocking_form_pauses_replaces_runs_and_removes(url, name):
    with flowbus.sync.connect(url, agent_id=name) as bus:
        bus.work(name)(lambda task: task.data)
        to = capability(name)
        made = bus.schedule("new year", to, "old", cron="0 0 1 1 *", time_zone="Asia/Tokyo")
        assert (made.time_zone, time.gmtime(made.next_at)[1:4]) == ("Asia/Tokyo", (12, 31, 15))
        made.pause()
        assert (made.paused, made.next_at) == (True, None)
        assert bus.schedule("new year", to, "new", every=3600).paused
        [found] = bus.schedules()
        assert found.run().result().data == "new"
        found.resume()
        assert (found.paused, found.cron, len(found.runs)) == (False, None, 1)
        bus.unschedule("new year", to)
        assert bus.schedules() == []
        made.remove()
        bus.unschedule("never", f"{name}-nobody")
        with pytest.raises(FlowbusError, match="UNKNOWN_SCHEDULE"):
            made.pause()


async def test_a_list_has_all_pages_and_only_the_agents_own(url, name):
    async with flowbus.connect(url, agent_id=name) as bus, flowbus.connect(url) as other:
        names = [f"s{n:03}" for n in range(120)]
        await asyncio.gather(*(bus.schedule(each, capability(name), **IDLE) for each in names))
        await (await bus.schedule("s000", name, **IDLE)).pause()
        assert [each.name for each in await bus.schedules(to=capability(name))] == names
        assert [each.paused for each in await bus.schedules(name="s000")] == [True, False]
        assert await other.schedules() == []


@pytest.mark.parametrize("key", [None, OLD])
async def test_a_run_gets_each_kind_of_payload_and_a_large_one_is_refused(url, name, key):
    async with flowbus.connect(url, agent_id=name, **({"encryption_key": key} if key else {})) as bus:
        bus.work(name)(lambda task: [repr(task.data), task.encrypted])
        for data in ["sécret", {"a": [1]}, b"\xff", "", None, "x" * 38_000, "\0" * 20_000]:
            task = await (await bus.schedule("s", capability(name), data, every=3600)).run()
            assert (await task.result()).data == [repr(data), key is not None]
        for size in (50_000, 500_000):
            with pytest.raises(FlowbusError, match=r"PAYLOAD_TOO_LARGE.*schedule"):
                await bus.schedule("s", capability(name), "x" * size, every=3600)


async def test_a_run_whose_answer_is_lost_makes_one_task(proxy, name):
    async with flowbus.connect(proxy.url, agent_id=name, learn_addresses=False) as bus:
        made = await bus.schedule("s", capability(name), overlap=True, **IDLE)
        proxy.loses_to_client = True
        running = asyncio.create_task(made.run())
        await until(lambda: proxy.lost_bytes)
        proxy.cut()
        ids = {(await running).id, (await made.run()).id}
        assert {task.id for task in await bus.tasks()} == ids
        assert len(ids) == 2


@pytest.mark.parametrize(
    "options",
    [
        *({"every": every} for every in (None, 0.5, "1h", True, float("nan"), 1e9)),
        *({"cron": cron, "every": None} for cron in ("", " ", 5, "daily", "61 * * * *", "0 0 30 2 *")),
        *({"name": name} for name in ("", None, "x" * 65, "a\nb")),
        *({"tenant": tenant} for tenant in ("", 7, "é" * 33, "a\nb")),
        {"cron": "@daily"},
        {"time_zone": "UTC"},
        {"time_zone": "Mars/Base", "cron": "@daily", "every": None},
        {"to": None},
        {"data": {1}},
        {"deadline": 1, "delay": 2},
    ],
    ids=str,
)
async def test_a_bad_option_stores_no_schedule(url, name, options):
    async with flowbus.connect(url, agent_id=name) as bus:
        with pytest.raises(BadValue):
            await bus.schedule(**{"name": "s", "to": name, **IDLE, **options})
        assert await bus.schedules() == []


async def test_a_schedule_belongs_to_a_name_that_outlasts_a_restart(url, name, tmp_path, start_broker):
    (tmp_path / "secret").write_text(SECRET)
    secure = start_broker("--auth-secret-file", tmp_path / "secret", "--many-agents").url
    ann = token_for("ann@example.com", send={"capabilities": [name]})
    for address, token in [(url, None), (secure, ann)]:
        async with flowbus.connect(address, token=token) as bus:
            await bus.schedule(name, capability(name), **IDLE)
        async with flowbus.connect(address, token=token) as bus:
            assert name in [each.name for each in await bus.schedules()]
            await bus.unschedule(name, capability(name))
    for agent_id, token in [(name, ann), (None, token_for("py-planner", send={"capabilities": [name]}))]:
        async with flowbus.connect(secure, agent_id=agent_id, token=token) as bus:
            await (await bus.schedule("s", capability(name), **IDLE)).run()
            assert [each.owner for each in await bus.schedules()] == [bus.agent_id]


async def test_an_unknown_target_is_refused(url, name):
    async with flowbus.connect(url, agent_id=name) as bus:
        with pytest.raises(FlowbusError, match=r"NO_MAILBOX.*flowbus.capability"):
            await bus.schedule("s", f"{name}-nobody", every=60)


async def test_the_tenant_reaches_the_record_and_the_handler(url, name):
    async with flowbus.connect(url, agent_id=name) as bus:
        leaf = capability(f"{name}-leaf")
        bus.work(leaf.name)(lambda task: task.tenant)

        @bus.work(name)
        async def work(task):
            child = await task.subtask(leaf, tenant="other")
            return [task.tenant, (await child.result()).data]

        made = await bus.schedule("s", capability(name), every=3600, tenant="acme")
        for task in (await bus.task(capability(name), tenant="acme"), await made.run()):
            assert ((await task.result()).data, task.record.tenant) == (["acme", "other"], "acme")
        await bus.schedule("other", capability(name), every=3600)
        assert [(one.name, one.tenant) for one in await bus.schedules(tenant="acme")] == [("s", "acme")]
        plain = await bus.task(leaf)
        assert ((await plain.result()).data, plain.record.tenant) == (None, None)
