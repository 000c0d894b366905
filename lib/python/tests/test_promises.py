"""Promises and unread notes, in both forms, against a real broker."""

import asyncio
import secrets

import pytest
from support import until, until_sync

import flowbus
from flowbus import FlowbusError, capability

DURABLE = {"durable": True, "suspend_after": 0}


async def suspended(handle, kind):
    async def is_there():
        return ((await handle.refresh()).suspended or {}).get("for") == [kind]

    await until(is_there)


async def test_a_task_gets_the_first_value_of_its_tenant_before_or_after(url, name):
    to, long = capability(name), "é" * 200
    async with flowbus.connect(url, encryption_key=secrets.token_bytes(32)) as bus:

        @bus.work(name, **DURABLE)
        async def work(task):
            return await asyncio.gather(task.promise("early"), task.promise(long, timeout=3600))

        assert not (await bus.resolve(to, "early", {"n": 1}, all_tenants=True)).duplicate
        assert (await bus.resolve(to, "early", {"n": 1}, all_tenants=True)).duplicate
        await bus.resolve(to, long, "for tasks without a tenant")
        task = await bus.task(to, 1, tenant="acme")
        await suspended(task, "promise")
        await bus.resolve(to, long, "foreign", tenant="zeta")
        await bus.resolve(to, long, "own", tenant="acme", ttl=60)
        assert (await task.result()).data == [{"n": 1}, "own"]


def test_a_timeout_is_final_until_a_manual_retry(url, name):
    to, timeouts = capability(name), []
    with flowbus.sync.connect(url) as bus:

        @bus.work(name, **DURABLE)
        def work(task):
            try:
                return task.promise("paid", timeout=0.02)
            except flowbus.Timeout:
                timeouts.append(bus.resolve(to, "paid", "late").duplicate)
                raise

        task = bus.task(to, 1, retry=2)
        with pytest.raises(FlowbusError, match="Nobody has resolved the promise paid"):
            task.result()
        assert timeouts == [False, True]
        task.retry()
        assert task.result().data == "late"


@pytest.mark.parametrize("reads", ["never", "in a step", "outside steps"])
def test_the_result_raises_if_a_note_is_unread(url, name, reads):
    with flowbus.sync.connect(url) as bus:

        @bus.work(name, **DURABLE)
        def work(task):
            if reads == "in a step":
                task.step("read", lambda: len(task.notes(wait=3600)))
            elif reads == "outside steps":
                task.notes(wait=3600)
            task.ask("Done?")
            return len(task.turns())

        def answered(*late):
            task = bus.task(capability(name), 1, conversation="chat")
            if reads != "never":
                task.send("read")
            until_sync(lambda: (record := task.refresh()).question and record.suspended)
            for note in late:
                task.send(note)
            task.answer("yes")
            return task

        task = answered("late")
        with pytest.raises(FlowbusError, match=r"NOTES_UNREAD.*the last 1 of its notes"):
            task.result()
        assert (task.result(allow_unread=True).data, task.record.unread_notes) == (0, 1)
        assert answered().result().data == 1
