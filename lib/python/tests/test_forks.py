"""Tasks that run again from an event, against a real broker."""

import os

import pytest
from test_durable import DURABLE

import flowbus
import flowbus.sync
from flowbus import FlowbusError, capability


async def test_a_fork_keeps_encrypted_steps_and_subtasks_before_its_cut(url, name):
    to, ran, key = capability(name), [], os.urandom(32)

    def note(what):
        ran.append(what)
        return f"{what}{len(ran)}"

    async with flowbus.connect(url, encryption_key=key) as bus:

        @bus.work(name, **DURABLE)
        async def lead(task):
            if task.data == "leaf":
                return note("leaf")
            large = await task.step("a", lambda: note("a").ljust(200_000))
            leaf = await (await task.subtask(to, "leaf")).result()
            return [large.strip(), leaf.data, await task.step("b", note, "b")]

        first = await bus.task(to, "lead")
        assert (await first.result()).data == ["a1", "leaf2", "b3"]
        [before] = [event.n async for event in first if (event.checkpoint or {}).get("name") == "b"]
        fork = await first.fork(before=before, id="second")
        assert (await fork.result()).data == ["a1", "leaf2", "b4"]
        assert fork.record.fork_of == {"address": first.address, "before": before, "states": "own"}
        assert {event.origin async for event in fork if event.n < before} == {first.address[:20]}
        assert (await first.fork(before=before, id="second")).state == "done"
        for code, options in ("TASK_ID_TAKEN", {"before": 1, "id": "second"}), ("BAD_OPTION", {"before": 0}):
            with pytest.raises(FlowbusError) as refusal:
                await first.fork(**options)
            assert refusal.value.code == code


def test_a_blocking_handle_forks(url, name):
    runs = iter(["first", "second"])
    with flowbus.sync.connect(url) as bus:
        bus.work(name)(lambda task: next(runs))
        first = bus.task(capability(name), "")
        assert first.result().data == "first"
        assert first.fork(before=1).result().data == "second"


async def test_a_fork_gets_its_own_state_as_it_was_at_the_cut(url, name):
    async with flowbus.connect(url) as bus:

        @bus.work(name, **DURABLE)
        async def work(task):
            await task.state("plan").update("log", lambda old: old + "a", default="")
            await task.step("cut", int)
            return await task.state("plan").update("log", lambda old: old + task.id)

        first = await bus.task(capability(name), "", id="1")
        await first.result()
        [before] = [event.n async for event in first if (event.checkpoint or {}).get("name") == "cut"]
        fork = await first.fork(before=before, id="2")
        assert (await fork.result()).data == "a2"
        assert await bus.state(fork, "plan").entries() == {"log": "a2"}
        assert await bus.state(capability(name), "plan").entries() == {"log": "a1"}


async def test_a_fork_stops_instead_of_reading_a_state_whose_name_holds_the_id(url, name):
    async with flowbus.connect(url) as bus:

        @bus.work(name, **DURABLE)
        async def work(task):
            await task.state(f"plan-{task.id}").get("count")
            await task.step("a", int)

        first = await bus.task(capability(name), "")
        await first.result()
        [before] = [event.n async for event in first if (event.checkpoint or {}).get("name") == "a"]
        with pytest.raises(FlowbusError, match="another state or key"):
            await (await first.fork(before=before)).result()
