"""Shared state, in both forms, against a real broker."""

import asyncio
import secrets

import pytest
from support import until

import flowbus
from flowbus import FlowbusError, StateChange, capability
from flowbus.testing import check_replay


def add_one(old):
    return old + 1


async def test_a_tree_and_its_asker_share_an_encrypted_state_and_lose_no_update(url, name):
    to, peer = capability(name), capability(f"{name}-peer")
    async with flowbus.connect(url, encryption_key=secrets.token_bytes(32)) as bus:

        @bus.work(peer.name, durable=True, concurrency=10)
        def add(task):
            return task.state("board").update("count", add_one, default=0)

        @bus.work(name)
        async def lead(task):
            children = [await task.subtask(peer, n) for n in range(10)]
            counts = [(await child.result()).data for child in children]
            await task.state("board").set("finding/otters", b"\0\xff")
            return sorted(counts)

        assert (await (await bus.task(to, 0, tenant="acme")).result()).data == list(range(1, 11))
        board = bus.state(to, "board", tenant="acme")
        assert await board.entries() == {"count": 10, "finding/otters": b"\0\xff"}
        assert await bus.state(to, "board").get("count", "none") == "none"
        with pytest.raises(FlowbusError, match="delete it"):
            await board.update("count", lambda old: None)


async def test_a_replay_reads_the_same_and_writes_nothing_again(url, name):
    to, seen = capability(name), []
    async with flowbus.connect(url) as bus:

        @bus.work(name, durable=True, suspend_after=0)
        async def work(task):
            board = task.state("board")
            seen.append([await board.get("count"), await board.update("count", add_one, default=0)])
            with pytest.raises(ZeroDivisionError):
                await board.update("count", lambda old: 1 / (old - 1))
            with pytest.raises(FlowbusError, match=r"inside task\.step"):
                await anext(board.watch())
            return await task.ask("go on?")

        task = await bus.task(to, 0)

        async def is_suspended():
            return (await task.refresh()).suspended

        await until(is_suspended)
        await bus.state(to, "board").update("count", lambda old: asyncio.sleep(0, old + 10))
        await task.answer("yes")
        await task.result()
        assert seen == [[None, 1], [None, 1]]
        assert await bus.state(to, "board").get("count") == 11


async def test_the_next_try_of_a_step_sets_another_value_and_repeats_no_other_write(url, name):
    to, drafts, seen = capability(name), ["bad", "good"], []
    async with flowbus.connect(url, encryption_key=secrets.token_bytes(32)) as bus:

        @bus.work(name, durable=True)
        async def work(task):
            board = task.state("board")

            async def write():
                await board.set("count", 10)
                await board.update("count", add_one)
                await board.set("draft", drafts.pop(0))
                seen.append(await board.get("draft"))
                await board.delete("draft")
                if drafts:
                    await bus.state(to, "board").update("count", add_one)
                    raise ValueError("rejected")

            await task.step("write", write, retry=True)

        await (await bus.task(to, 0)).result()
        assert seen == ["bad", "good"]
        assert await bus.state(to, "board").entries() == {"count": 12}


@pytest.mark.parametrize("tries", [5, 1])
async def test_a_step_ends_with_the_value_of_its_last_try_although_an_earlier_has_set_it(url, name, tries):
    to, values, seen = capability(name), ["A", "B", "A", None, "A"], []
    async with flowbus.connect(url) as bus:

        @bus.work(name, durable=True)
        async def work(task):
            async def write():
                value = values[len(seen)]
                await (task.state("board").set("k", value) if value else task.state("board").delete("k"))
                seen.append(await bus.state(to, "board").get("k"))
                if len(seen) < len(values):
                    raise ValueError("again")

            await task.step("write", write, retry=tries, backoff=0.001)

        task = await bus.task(to, 0)
        for _ in range(len(values) - tries):
            with pytest.raises(FlowbusError, match="again"):
                await task.result()
            await task.retry()
        await task.result()
        assert seen == values


async def test_a_check_of_a_replay_reads_what_the_task_has_read_and_writes_nothing(url, name):
    to, seen = capability(name), []

    def version(*, resets):
        async def work(task):
            board = task.state("board")
            seen.append([await board.get("count"), await board.update("count", add_one, default=0)])
            if resets:
                await board.set("count", 0)
            await task.ask("go on?")

        return work

    async with flowbus.connect(url) as bus:
        bus.work(name, durable=True, suspend_after=0)(version(resets=False))
        task = await bus.task(to, 0)

        async def is_suspended():
            return (await task.refresh()).suspended

        await until(is_suspended)
        await bus.state(to, "board").set("count", 7)
        for resets, verdicts in ((False, []), (True, ["unknown"])):
            report = await check_replay(bus, name, version(resets=resets))
            assert (report.checked, [one.verdict for one in report.problems]) == (1, verdicts)
        assert seen == [[None, 1]] * 3
        assert await bus.state(to, "board").get("count") == 7


def test_a_watcher_gets_the_entries_and_then_each_change(url, name):
    with flowbus.sync.connect(url) as bus:
        bus.work(name)(lambda task: None)
        board = bus.state(capability(name), "board")
        board.set("k/old", "text")
        changes = board.watch("k/")
        assert next(changes) == StateChange("k/old", "text")
        board.set("other", 0)
        board.set("k/new", {"n": 1})
        board.set("k/new", {"n": 2}, ttl=1)
        board.delete("k/old")
        assert [next(changes) for _ in range(4)] == [
            StateChange("k/new", {"n": 1}),
            StateChange("k/new", {"n": 2}),
            StateChange("k/old", None, deleted=True),
            StateChange("k/new", None, deleted=True),
        ]
