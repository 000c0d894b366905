"""The turns of a conversation and the input of a task, against a real broker."""

import asyncio
import os

import httpx
import pytest
from test_durable import DURABLE, answer, suspended

import flowbus
from flowbus import FlowbusError, Turn, capability, testing


async def test_a_handler_gets_the_same_turns_in_every_replay(url, name):
    to, seen, stored, key = capability(name), [], [], os.urandom(32)
    async with (
        flowbus.connect(url, owner=name, encryption_key=key) as web,
        flowbus.connect(url, encryption_key=key) as worker,
    ):

        @worker.work(name, **DURABLE)
        async def chat(task):
            if task.data == "last":
                if event := task._scope.durable.history.checkpoints.get("@earlier 20"):
                    stored.append((await task._scope.durable.history.content_of(event)).data)
                seen.append(await asyncio.gather(task.turns(), task.turns(), task.turns(limit=1)))
            if task.data in ("slow", "last"):
                await task.ask("Go on?")
            return task.data

        def say(data, tenant="acme"):
            return web.task(to, data, conversation="ann", tenant=tenant)

        for data, tenant in [({"a": 1}, "acme"), ("foreign", "other"), ("text", "acme"), (b"\xff", "acme")]:
            await (await say(data, tenant)).result()
        slow = await say("slow")
        await suspended(last := await say("last"), "answer")
        await answer(slow, "yes")
        await slow.result()
        await answer(last, "yes")
        await last.result()
    turns = [Turn(data, data) for data in ({"a": 1}, "text", b"\xff")]
    assert seen == [[turns, turns, turns[-1:]]] * 2
    assert [(each["value"]["count"], sorted(each["value"])) for each in stored] == [
        (3, ["checksum", "count", "late", "until"])
    ]


def test_after_edits_a_turn_or_starts_over(url, name):
    to = capability(name)
    with flowbus.sync.connect(url) as bus:
        bus.work(name)(lambda task: [turn.id for turn in task.turns()])

        def say(id, **options):
            return bus.task(to, id, id=id, conversation="ann", **options)

        assert [say(id).result().data for id in "ab"] == [[], ["a"]]
        edit = say("b2", after="a")
        assert (edit.result().data, edit.record.after) == (["a"], "a")
        assert say("c").result().data == ["a", "b2"]
        assert [turn.id for turn in bus.turns(to, "ann")] == ["a", "b2", "c"]
        assert say("new", after=None).result().data == []
        with pytest.raises(FlowbusError, match="UNKNOWN_TASK"):
            say("lost", after="z")


def test_a_deleted_edit_leaves_a_gap_and_still_replaces_its_turns(url, name):
    to = capability(name)
    with flowbus.sync.connect(url) as bus:

        @bus.work(name, **DURABLE)
        def chat(task):
            turns = task.turns()
            task.sleep("replay", 0.05)
            return [[turn.id for turn in turns], list(turns.gaps)]

        def say(id, **options):
            return bus.task(to, id, id=id, conversation="ann", **options)

        assert [say(id).result().data for id in "ab"] == [[[], []], [["a"], []]]
        (edit := say("edit", after="a")).result()
        httpx.delete(
            f"{url.replace('ws', 'http').rstrip('/')}/v1/tasks/{edit.address}", trust_env=False, timeout=60
        )
        assert say("c").result().data == [["a"], ["deleted"]]
        assert [bus.turns(to, "ann", limit=limit).gaps for limit in (1, 2)] == [(), ("deleted",)]


async def test_a_replay_stops_once_a_turn_is_deleted(url, name):
    async def chat(task):
        await task.turns()
        return task.data == "last" and await task.ask("Go on?")

    async def verdicts():
        return [each.verdict for each in (await testing.check_replay(bus, name, chat)).problems]

    async with flowbus.connect(url) as bus:
        bus.work(name, **DURABLE)(chat)
        await (secret := await bus.task(capability(name), "secret", conversation="ann")).result()
        await suspended(last := await bus.task(capability(name), "last", conversation="ann"), "answer")
        assert await verdicts() == []
        async with httpx.AsyncClient(trust_env=False, timeout=60) as http:
            await http.delete(f"{url.replace('ws', 'http').rstrip('/')}/v1/tasks/{secret.address}")
        assert await verdicts() == ["stops"]
        await answer(last, "yes")
        with pytest.raises(FlowbusError, match=r"REPLAY_DIVERGED: A turn .* deleted"):
            await last.result()


def test_an_asker_gets_the_turns_of_one_tenant(url, name):
    to, large = capability(name), "x" * 1_500_000
    with flowbus.sync.connect(url) as bus, flowbus.sync.connect(url, agent_id=name) as worker:
        worker.work(name)(lambda task: [len(turn.input) for turn in task.turns()])
        assert bus.task(to, "alone", wait_for_worker=True).result().data == []
        for data, tenant in [("a", None), (large, "acme"), ("b", "acme")]:
            bus.task(to, data, conversation="ann", tenant=tenant).result()
        waiting = bus.task(to, "c", conversation="ann", tenant="acme", delay=600)

        def turns(**options):
            return [(turn.input, turn.result) for turn in bus.turns(to, "ann", **options)]

        assert turns(tenant="acme") == [(large, []), ("b", [len(large)]), ("c", None)]
        assert turns(tenant=None, limit=1) == [("a", [])]
        [turn] = bus.turns(to, "ann", tenant="acme", limit=1)
        assert (turn.task.id, turn.task.input().data) == (waiting.id, "c")
        with pytest.raises(FlowbusError, match="Pass the option tenant"):
            turns()
        with pytest.raises(FlowbusError, match="limit must be"):
            turns(limit=0)


async def test_an_input_needs_its_key(url, name):
    async with flowbus.connect(url, owner=name, encryption_key=os.urandom(32)) as bus:
        content = await (await bus.task(name, [1], wait_for_worker=True)).input()
        assert (content.data, content.encrypted) == ([1], True)
    async with flowbus.connect(url, owner=name) as bus:
        with pytest.raises(FlowbusError, match="CANNOT_DECRYPT"):
            await (await bus.tasks())[0].input()


async def test_turns_are_refused_in_a_subtask(url, name):
    async with flowbus.connect(url) as bus:

        @bus.work(name, durable=True)
        async def work(task):
            for _ in range(2):
                with pytest.raises(FlowbusError, match=task.data):
                    await task.turns()

        @bus.work(f"{name}-parent")
        async def parent(task):
            await (await task.subtask(capability(name), "is a subtask", conversation="ann")).result()

        await (await bus.task(capability(f"{name}-parent"))).result()
