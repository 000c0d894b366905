"""A task that fails with REPLAY_DIVERGED undoes nothing. These run against a real broker."""

import asyncio
import os

import pytest
from support import until
from test_durable import suspended

import flowbus
from flowbus import FlowbusError, capability


class Trip:
    """Serves a room and a letter. While `is_bad`, the room waits and the letter stops."""

    def __init__(self, bus, name):
        self.is_bad, self.booked, self.undone = True, 0, []
        self.room, self.letter = capability(f"{name}-room"), capability(f"{name}-letter")
        bus.work(f"{name}-undo")(lambda task: self.undone.append(task.text()))

        @bus.work(f"{name}-room")
        async def room(task):
            await task.on_cancel(capability(f"{name}-undo"), "room")
            self.booked += 1
            await until(lambda: not self.is_bad)

        @bus.work(f"{name}-letter", durable=True)
        async def letter(task):
            await task.on_cancel(capability(f"{name}-undo"), "letter")
            await until(lambda: self.booked)
            if self.is_bad:
                await task.fail(FlowbusError("REPLAY_DIVERGED", "A request has changed."))

    async def stop_and_resume(self, handle):
        with pytest.raises(FlowbusError, match="REPLAY_DIVERGED: A subtask"):
            await handle.result()
        self.is_bad = False
        await handle.retry()
        await handle.result()
        assert (self.booked, self.undone) == (1, [])


@pytest.mark.parametrize("durable", [True, False])
@pytest.mark.parametrize("form", ["async def", "def"])
async def test_a_parent_stops_with_its_subtask_and_catches_nothing(url, name, durable, form):
    async with flowbus.connect(url) as bus:
        trip = Trip(bus, name)

        async def awaiting(task):
            room = await task.subtask(trip.room)
            try:
                await (await task.subtask(trip.letter)).result()
            except Exception:
                trip.undone.append("caught")
            await room.result()

        def blocking(task):
            room = task.subtask(trip.room)
            try:
                task.subtask(trip.letter).result()
            except Exception:
                trip.undone.append("caught")
            room.result()

        bus.work(name, durable=durable)(blocking if form == "def" else awaiting)
        await trip.stop_and_resume(await bus.task(capability(name), retry=3))


@pytest.mark.parametrize("is_in_step", [True, False])
async def test_the_running_steps_of_the_parent_are_stored_first(url, name, is_in_step):
    paid = []
    async with flowbus.connect(url) as bus:
        trip = Trip(bus, name)

        @bus.work(name, durable=True)
        async def work(task):
            letter = await task.subtask(trip.letter)

            async def pay():
                paid.append(await task.subtask(trip.room))
                await until(lambda: letter.record.ended_at)
                await task.step("receipt", lambda: None)

            async def wait():
                try:
                    await letter.result()
                except Exception:
                    trip.undone.append("caught")

            await asyncio.gather(task.step("pay", pay), task.step("wait", wait) if is_in_step else wait())

        await trip.stop_and_resume(await bus.task(capability(name)))
        assert len(paid) == 1


async def test_a_cancel_gives_up_a_stopped_tree_whose_errors_are_encrypted(url, name):
    async with flowbus.connect(url, encryption_key=os.urandom(32)) as bus:
        trip = Trip(bus, name)

        @bus.work(name, durable=True)
        async def work(task):
            await task.subtask(trip.room)
            await (await task.subtask(trip.letter)).result()

        handle, alone = await bus.task(capability(name)), await bus.task(trip.letter)
        for each, reason in ((handle, "A subtask"), (alone, "A request")):
            with pytest.raises(FlowbusError, match=f"REPLAY_DIVERGED: {reason}"):
                await each.result()
        assert "A request" not in str(alone.record.error)
        await handle.cancel()
        await until(lambda: len(trip.undone) == 2)
        assert (handle.state, sorted(trip.undone)) == ("cancelled", ["letter", "room"])


async def test_a_task_that_diverges_goes_to_the_worker_with_its_code(url, name, caplog):
    paid = []

    def serve(bus, euros):
        @bus.work(name, durable=True, suspend_after=0)
        async def pay(task):
            await task.tool("pay", {"euros": euros}, lambda: paid.append(euros))
            await task.ask("Close the case?")
            return euros

    async with flowbus.connect(url) as old, flowbus.connect(url) as new, flowbus.connect(url) as newer:
        serve(old, 1)
        handles = [await old.task(capability(name), wait_for_worker=True) for _ in range(6)]
        for handle in handles:
            await suspended(handle, "answer")
        serve(new, 2)
        serve(newer, 3)

        async def all_work():
            return len(await old.agents(capability=name)) == 3

        await until(all_work)
        for handle in handles:
            await handle.answer("yes")
        for handle in handles:
            assert ((await handle.result()).data, handle.record.attempts) == (1, 1)
        assert paid == [1] * 6
        assert "REPLAY_DIVERGED" in caplog.text
