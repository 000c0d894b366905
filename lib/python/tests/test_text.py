"""How fast a worker sends text, and when the text is stored, against real brokers."""

import asyncio
import os

import pytest
from support import sent_by, until
from test_following import Reader, running

import flowbus
from flowbus import capability
from flowbus._ground.threads import on_line
from flowbus._tasks.writing import event_writer


@pytest.fixture(autouse=True)
def endless_pause(monkeypatch):
    """No test here can pass merely because the worker's 5 s are over."""
    monkeypatch.setattr(event_writer, "_ON_DEMAND_PAUSE", 3600)


def pieces(sent):
    return [op["data"] for op in sent if op["op"] == "piece"]


def text_steps(sent):
    return [op["data"] for op in sent if op.get("kind") == "text"]


async def begin_text(task):
    """The first text is always a step. When the progress is stored, the worker has its answer."""
    await task.write("<")
    await task.progress(0)


async def stored_text(bus, handle):
    """Reads as a client that takes no pieces."""
    page = await on_line(bus._scope.calls.call)({"op": "read", "task": handle.address, "only": ["text"]})
    return "".join(step["data"] for step in page["steps"] if step["kind"] == "text")


async def test_a_stalled_broker_gets_a_bounded_number_of_pieces_and_then_merged_text(url, proxy, name):
    async with flowbus.connect(proxy.url) as worker, flowbus.connect(url) as asker:
        tasks, end = {}, asyncio.Event()

        @worker.work(name, concurrency=3)
        async def hold(task):
            await begin_text(task)
            tasks[task.data] = task
            await end.wait()

        readers = [Reader(await asker.task(capability(name), n, wait_for_worker=True)) for n in range(3)]
        await until(lambda: len(tasks) == 3 and all(reader.text for reader in readers))
        sent, words = sent_by(worker), [f"ä{n} " for n in range(400)]
        proxy.passes_to_broker.clear()
        for word in words:
            for task in tasks.values():
                await task.write(word)
        assert len(pieces(sent)) == 1024
        # Text that waits for the window goes as a piece before its step.
        progress = asyncio.create_task(tasks[0].progress(1))
        await until(lambda: text_steps(sent))
        assert len(pieces(sent)) == 1025
        proxy.passes_to_broker.set()
        text = "<" + "".join(words)
        for reader in readers:
            await reader.has(text)
        assert len(pieces(sent)) == 1027
        await progress
        end.set()
        assert [await reader.end for reader in readers] == [text] * 3


async def test_the_writes_of_one_turn_go_as_one_piece(url, name):
    async with flowbus.connect(url) as bus:
        handle, task, end = await running(bus, bus, name)
        await begin_text(task)
        sent = sent_by(bus)
        bus._line.soon(lambda: [task._scope.writer.write_now(letter) for letter in "abc"])
        await (reader := Reader(handle)).has("<abc")
        assert pieces(sent) == ["abc"]
        end.set()
        await reader.end


async def test_a_reader_of_stored_steps_gets_text_while_the_worker_pauses(url, name):
    async with flowbus.connect(url) as worker, flowbus.connect(url) as asker:
        handle, task, end = await running(worker, asker, name)
        await begin_text(task)
        sent = sent_by(worker)
        # The home stores pieces at most every 0.6 s, so two of them outlast the worker's short pause.
        for letter in "ab":
            await task.write(letter)

            async def is_stored(letter=letter):
                return letter in await stored_text(asker, handle)

            await until(is_stored)
        assert text_steps(sent) == []
        end.set()
        await handle.result()
        assert await stored_text(asker, handle) == "<ab"


async def test_the_worker_stores_encrypted_text_after_the_short_pause(url, name):
    async with flowbus.connect(url, encryption_key=os.urandom(32)) as bus:
        _, task, end = await running(bus, bus, name)
        await begin_text(task)
        sent = sent_by(bus)
        await task.write("a")
        await until(lambda: text_steps(sent))
        end.set()


async def test_text_survives_a_cancel(url, name):
    async with flowbus.connect(url) as worker, flowbus.connect(url) as asker:
        handle, task, _ = await running(worker, asker, name)
        await begin_text(task)
        await task.write("last words")
        await (reader := Reader(handle)).has("<last words")
        await handle.cancel()
        await reader.end
        assert await stored_text(asker, handle) == "<last words"


async def test_a_loop_is_patient_until_it_reads_the_number_of_a_text(url, name):
    async with flowbus.connect(url) as worker, flowbus.connect(url) as asker:
        handle, task, end = await running(worker, asker, name)
        await begin_text(task)
        sent, steps = sent_by(asker), aiter(handle)
        _, first, _ = [await anext(steps) for _ in range(3)]
        await task.write("a")
        assert first.n == 2
        # A read that stayed patient would only end with its wait of 10 s.
        later = await asyncio.wait_for(anext(steps), 5)
        assert (later.text(), later.n) == ("a", 4)
        assert [op["patient"] for op in sent if op["op"] == "read"] == [True, False]
        end.set()


async def test_a_job_that_comes_again_ends_the_pause_of_its_text(url, proxy, name):
    async with flowbus.connect(proxy.url) as worker, flowbus.connect(url) as asker:
        handle, task, end = await running(worker, asker, name)
        await begin_text(task)
        reader, sent, job = Reader(handle), sent_by(worker), task._scope.job
        proxy.loses_to_broker = True
        await task.write("lost")
        await until(lambda: proxy.lost_bytes and pieces(sent))
        proxy.cut()
        await reader.has("<lost")
        await task.progress(1)
        delivery = job.event
        proxy.cut()
        await until(lambda: job.event is not delivery)
        await task.write("next")
        await until(lambda: text_steps(sent) == ["lost", "next"])
        end.set()
        assert await reader.end == "<lostnext"


async def whole_text(handle):
    text = ""
    async for event in handle:
        if event.kind == "begin":
            text = ""
        if event.kind == "text":
            text += "[gap]" * event.gap + event.text()
    return text


@pytest.mark.parametrize("attempts", [1, 2])
async def test_the_text_of_a_failed_try_is_taken_back_and_all_other_text_stays(url, name, attempts):
    tries, beside = [], asyncio.Event()

    async def reply(task):
        await task.write("a")
        await beside.wait()
        await task.step("inner", task.write, "b")
        await task.write("c")
        tries.append(1)
        assert len(tries) == 3

    async def write_beside(task):
        await task.write("-")
        beside.set()

    async def work(task):
        await task.step("greet", task.write, "Größe 😀 ")
        await task.sleep("suspension", 0.3)
        await asyncio.gather(
            task.step("reply", reply, task, retry=3, backoff=0.001), task.step("beside", write_beside, task)
        )
        assert task.attempt == attempts

    async with flowbus.connect(url) as bus:
        bus.work(name, durable=True, suspend_after=0)(work)
        handle = await bus.task(capability(name), retry=2)
        assert [await whole_text(handle), await whole_text(handle)] == ["Größe 😀 -abc"] * 2
        assert sum([event.anew async for event in handle]) == 2


async def test_a_reader_learns_that_the_next_attempt_could_not_write_the_first_text_again(url, name):
    async def work(task):
        await task.step("start", task.write, "Start")
        await task.write("x" * 1_100_000 if task.attempt == 1 else "End")
        assert task.attempt == 2

    async with flowbus.connect(url) as bus:
        bus.work(name, durable=True)(work)
        handle = await bus.task(capability(name), retry=2)
        assert await whole_text(handle) == "[gap]End"
