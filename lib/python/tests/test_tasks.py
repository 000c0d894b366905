"""Tasks from the asker's side and from the worker's, against real brokers."""

import asyncio
import dataclasses
import os
import re
import signal
import sys
import threading
import time

import pytest
from support import until

import flowbus
from flowbus import FlowbusError, capability


async def code_of(call):
    with pytest.raises(FlowbusError) as caught:
        await call
    return caught.value.code


async def reaches(handle, state):
    async def is_there():
        return (await handle.refresh()).state == state

    await until(is_there)


async def test_an_id_that_nobody_chose_has_the_form_by_which_the_broker_knows_it(url):
    async with flowbus.connect(url) as bus:
        handle = await bus.task(capability("unchosen"), "", wait_for_worker=True)
        assert re.match("auto-[0-9a-f]{16}", handle.id)
        await handle.cancel()


async def test_the_example_of_a_worker_serves_and_finishes_its_task_at_sigterm(url, run_python):
    worker = run_python(
        """
        import asyncio, os, sys
        import flowbus

        async def read(payload):
            print("reading")
            await asyncio.to_thread(sys.stdin.readline)
            return payload.decode()

        async def main(url):
            async with flowbus.connect(url, agent_id="ocr-1") as bus:
                @bus.work("ocr", concurrency=4)
                async def ocr(task: flowbus.Task) -> dict:
                    await task.progress({"page": 1})
                    return {"text": await read(task.payload)}

                await bus.serve()

        asyncio.run(main(os.environ["FLOWBUS_URL"]))
        """,
        url,
    )
    async with flowbus.connect(url) as bus:
        handle = await bus.task(capability("ocr"), b"a page", wait_for_worker=True)
        await worker.line("reading")
        worker.signal(signal.SIGTERM)
        worker.tell("go on")
        steps = [(step.kind, step.data) async for step in handle]
        assert steps[1:] == [("progress", {"page": 1}), ("done", {"text": "a page"})]
        assert await worker.exit_code() == 0
        assert worker.errors == []


async def test_a_task_has_a_record_and_its_id_finds_it_again(url, name):
    @dataclasses.dataclass
    class Seen:
        id: str
        sender: str
        conversation: str
        headers: dict
        data: dict

    async with flowbus.connect(url, agent_id=name) as bus:

        @bus.work(description="Looks.", input={"type": "object"})
        async def look(task):
            return Seen(task.id, task.sender, task.conversation, task.headers, task.data)

        handle = await bus.task(name, {"n": 1}, id="a", conversation="c", headers={"h": "1"}, deadline=60)
        seen = {"id": "a", "sender": name, "conversation": "c", "headers": {"h": "1"}, "data": {"n": 1}}
        assert (await handle.result()).json() == seen
        record = handle.record
        assert (record.state, record.worker, record.attempts) == ("done", name, 1)
        assert abs(record.deadline_at - time.time() - 60) < 30
        assert (await (await bus.task(name, {"n": 1}, id="a")).result()).data == seen


async def test_tasks_lists_all_pages_and_filters(url, name):
    async with flowbus.connect(url) as bus:
        asks = (bus.task(capability(name), id=f"n{n}", wait_for_worker=True) for n in range(130))
        handles = await asyncio.gather(*asks)
        await handles[7].cancel()
        assert sorted(each.id for each in await bus.tasks()) == sorted(each.id for each in handles)
        assert len(await bus.tasks(limit=110, to=capability(name))) == 110
        [cancelled] = await bus.tasks(state="cancelled")
        assert cancelled.id == "n7"
        assert await code_of(cancelled.result()) == "TASK_CANCELLED"
        assert await code_of(handles[0].result(timeout=0.01)) == "TIMEOUT"


async def test_wrong_options_raise_at_the_call(url, name):
    async with flowbus.connect(url) as bus:
        wrong = [
            {"deadline": -1},
            {"id": 7},
            {"retry": 0},
            {"on_question": "yes"},
            {"delay": 2, "deadline": 1},
        ]
        for options in wrong:
            assert await code_of(bus.task(name, **options)) == "BAD_OPTION"
        assert await code_of(bus.task(name, {"n": float("nan")})) == "BAD_OPTION"
        assert await code_of(bus.tasks(state="over")) == "BAD_OPTION"
        assert await code_of(bus.task(capability(name))) == "NO_MAILBOX"
        with pytest.raises(flowbus.FlowbusError, match=r"pass flowbus\.capability"):
            await bus.task(name)
        for options in [{"concurrency": 0}, {"timeout": "1"}, {"input": 1}, {"capability": print}]:
            with pytest.raises(flowbus.BadValue):
                bus.work(**options)
        with pytest.raises(flowbus.BadValue, match="concurrency"):
            bus.work(name, concurrency=0)
        bus.work(name)(print)
        with pytest.raises(flowbus.BadValue, match="already"):
            bus.work(name)(print)


async def test_serve_raises_if_the_broker_refuses_the_work(url):
    async with flowbus.connect(url) as bus:
        bus.work("no.*")(print)
        with pytest.raises(FlowbusError, match="The work on no"):
            await bus.serve()


async def test_text_merges_and_stays_in_order_with_progress(url, name):
    words = [f"wörd{n}\0 " for n in range(600)] + ["😀" * 100_000]
    async with flowbus.connect(url) as bus:

        @bus.work(name)
        async def stream(task):
            for word in words:
                await task.write(word)
            await task.progress("half")
            await task.write("end")

        task = await bus.task(capability(name))
        live = [step async for step in task]
        stored = [step async for step in task]
        for steps in (live, stored):
            assert "".join(step.data for step in steps[1:-3]) == "".join(words)
            assert [step.data for step in steps[-3:]] == ["half", "end", None]
        assert len(stored) < 50


async def test_questions_get_answers_from_a_callback_and_from_a_loop(url, name):
    async with flowbus.connect(url) as bus:

        @bus.work(name)
        async def review(task):
            return [await task.ask("first"), await task.ask("second")]

        handle = await bus.task(capability(name), on_question=lambda question: {"to": question.data})
        assert (await handle.result()).data == [{"to": "first"}, {"to": "second"}]
        handle = await bus.task(capability(name))
        for _ in range(2):  # The second loop is that of an asker that has restarted.
            async for step in handle:
                if step.kind == "question":
                    await handle.answer(step.data.upper())
        assert (await handle.result()).data == ["FIRST", "SECOND"]
        handle = await bus.task(capability(name), on_question=lambda _: 1 / 0)
        with pytest.raises(FlowbusError, match=r"TASK_CANCELLED.*ZeroDivisionError"):
            await handle.result()


async def test_the_wait_for_an_answer_does_not_count_towards_the_timeout(url, name):
    async with flowbus.connect(url) as bus:

        @bus.work(name, timeout=1)
        async def wait(task):
            await task.ask("Go?")
            await asyncio.Event().wait()

        handle = await bus.task(capability(name), on_question=lambda _: asyncio.sleep(1.1, "yes"))
        assert [step.kind async for step in handle][-2:] == ["answer", "failed"]
        assert handle.record.error["cause"] == "timeout"


async def test_notes_come_once_and_in_order(url, name):
    async with flowbus.connect(url) as bus:

        @bus.work(name)
        async def listen(task):
            notes = []
            while len(notes) < 20:
                notes += await task.notes(wait=30)
            return [note.data for note in notes + await task.notes()]

        handle = await bus.task(capability(name))
        await asyncio.gather(*(handle.send(n) for n in range(20)))
        assert (await handle.result()).data == list(range(20))
        assert await code_of(handle.send("late")) == "TASK_ENDED"


@pytest.mark.parametrize("size", [50_000, 62_000, 65_000, 400_000])
async def test_payloads_questions_answers_and_results_may_be_large(url, name, size):
    text, blob = "x" * size, os.urandom(size)
    async with flowbus.connect(url) as bus:

        @bus.work(name)
        async def echo(task):
            return await task.ask(task.data)

        for data in (text, blob, [text]):
            handle = await bus.task(capability(name), data, on_question=lambda question: question.data)
            assert (await handle.result()).data == data


@pytest.mark.parametrize("is_async", [True, False])
async def test_a_failing_handler_fails_only_its_task(url, name, is_async, caplog):
    # pytest-xdist cannot pass on a log that holds a lone surrogate.
    caplog.set_level("CRITICAL", "flowbus")

    def misbehave(task):
        if task.data == "raise":
            raise ValueError("no such page \ud800" + "!" * 100_000)
        if task.data == "exit":
            sys.exit(3)
        return {"set": {1}, "huge": b"x" * 17_000_000, "fine": 1}[task.data]

    async def misbehave_async(task):
        return misbehave(task)

    async with flowbus.connect(url) as bus:
        bus.work(name)(misbehave_async if is_async else misbehave)
        says = {
            "exit": "SystemExit",
            "set": "JSON cannot hold",
            "huge": "17000000 bytes",
            "raise": "no such page",
        }
        for data, words in says.items():
            with pytest.raises(FlowbusError, match=f"TASK_FAILED.*{words}") as caught:
                await (await bus.task(capability(name), data)).result()
        assert "in misbehave" in str(caught.value.__cause__)
        assert (await (await bus.task(capability(name), "fine")).result()).data == 1


async def test_retry_and_later_run_the_handler_again(url, name):
    runs = []
    async with flowbus.connect(url) as bus:

        @bus.work(name)
        async def flaky(task):
            runs.append(task.attempt)
            if len(runs) <= 5:
                await task.later(0)
            if len(runs) <= 7:
                raise OSError("busy")
            return "at last"

        handle = await bus.task(capability(name), retry=2)
        assert await code_of(handle.result()) == "TASK_FAILED"
        await handle.retry()
        assert (await handle.result()).data == "at last"
        assert runs == [1, 1, 1, 1, 1, 1, 2, 3]


@pytest.mark.parametrize("how", ["cancel", "deadline", "timeout", "close"])
async def test_an_async_handler_is_stopped_with_cancelled_error(url, name, how):
    started, stopped = asyncio.Event(), asyncio.Event()
    async with flowbus.connect(url) as bus:

        @bus.work(name, timeout=0.2 if how == "timeout" else None)
        async def endless(task):
            started.set()
            try:
                await task.notes(wait=600)
            except asyncio.CancelledError:
                stopped.set()
                raise

        async def has_begun_or_ended():
            return started.is_set() or (await handle.refresh()).ended_at

        while not started.is_set():  # On a busy machine, the time may be over before the handler starts.
            handle = await bus.task(capability(name), deadline=0.4 if how == "deadline" else None)
            await until(has_begun_or_ended)
        if how in ("cancel", "close"):
            await (handle.cancel() if how == "cancel" else bus.close())
        await stopped.wait()
        codes = {"cancel": "TASK_CANCELLED", "close": "CLOSED"}
        assert await code_of(handle.result()) == codes.get(how, "TASK_FAILED")


async def test_a_thread_sees_that_it_is_stopped_and_keeps_its_slot_until_it_ends(url, name):
    seen, may_end = [], threading.Event()
    async with flowbus.connect(url) as bus:

        @bus.work(name)
        def grind(task):
            seen.append(task.id)
            if task.id == "first":
                while not task.stopped:
                    time.sleep(0.005)
                with pytest.raises(FlowbusError) as caught:
                    task.progress(1)
                seen.append(caught.value.message)
                may_end.wait()
                seen.append("end")

        first = await bus.task(capability(name), id="first")
        second = await bus.task(capability(name), id="second")
        await until(lambda: seen)
        await first.cancel()
        await until(lambda: len(seen) > 1)
        assert (await second.refresh()).state == "waiting"
        may_end.set()
        await second.result()
        assert seen == ["first", "The task was cancelled.", "end", "second"]


async def test_concurrency_bounds_the_handlers_and_a_key_keeps_the_order(url, name):
    running, order, go = set(), [], asyncio.Event()
    async with flowbus.connect(url) as bus:

        @bus.work(name, concurrency=3)
        async def hold(task):
            running.add(task)
            assert len(running) <= 3
            await go.wait()
            order.append(task.data)
            running.remove(task)

        free = await asyncio.gather(*(bus.task(capability(name)) for _ in range(9)))
        keyed = await asyncio.gather(*(bus.task(capability(name), n, key="k") for n in range(20)))
        await until(lambda: len(running) == 3)
        go.set()
        await asyncio.gather(*(each.result() for each in free + keyed))
        assert [n for n in order if n is not None] == list(range(20))


@pytest.mark.parametrize("is_async", [True, False])
async def test_one_slot_serves_a_recursion(url, name, is_async):
    async def fibonacci(task):
        if task.data < 2:
            return task.data
        children = [await task.subtask(capability(name), task.data - n) for n in (1, 2)]
        return sum(result.data for result in await asyncio.gather(*(each.result() for each in children)))

    def blocking_fibonacci(task):
        if task.data < 2:
            return task.data
        children = [task.subtask(capability(name), task.data - n) for n in (1, 2)]
        return sum(list(child)[-1].data for child in children)

    async with flowbus.connect(url) as bus:
        bus.work(name)(fibonacci if is_async else blocking_fibonacci)
        assert (await (await bus.task(capability(name), 6)).result()).data == 8


async def test_a_later_attempt_finds_its_subtasks_and_a_child_asks_through_its_parent(url, name):
    runs = []
    async with flowbus.connect(url) as bus:

        @bus.work(name)
        async def both(task):
            runs.append(task.data)
            if task.data == "child":
                return await task.ask(len(runs))
            results = []
            for _ in range(2):
                child = await task.subtask(capability(name), "child", on_question=task.ask)
                results.append((await child.result()).data)
            return results if runs.count("parent") == 2 else await task.later(0)

        handle = await bus.task(capability(name), "parent", on_question=lambda question: question.data * 10)
        assert (await handle.result()).data == [20, 30]
        assert runs == ["parent", "child", "child", "parent"]


async def test_a_subtask_carries_the_trace_on(url, name):
    trace = "00-" + "a" * 32 + "-" + "b" * 16 + "-01"
    async with flowbus.connect(url) as bus:

        @bus.work(name, concurrency=3)
        def relay(task):
            return task.subtask(capability(name), task.data - 1).result() if task.data else task.traceparent

        handle = await bus.task(capability(name), 2, traceparent=trace)
        assert (await handle.result()).data[:35] == trace[:35]
        assert (await (await bus.task(capability(name), 1)).result()).data is None


async def test_draining_finishes_the_running_task_and_leaves_the_others(url, name):
    go = asyncio.Event()
    async with flowbus.connect(url) as asker, flowbus.connect(url) as worker:

        @worker.work(name)
        async def hold(task):
            return await go.wait()

        first, second = [await asker.task(capability(name)) for _ in range(2)]
        await reaches(first, "working")
        assert not await worker.drain(timeout=0.05)
        go.set()
        assert await worker.drain()
        assert (await first.refresh()).state == "done"
        asker.work(name)(lambda task: task.attempt)
        assert (await second.result()).data == 1
        assert second.record.worker == asker.agent_id


async def test_a_handler_that_blocks_its_loop_keeps_its_task(start_broker):
    broker = start_broker("--lease", "1500ms")
    async with flowbus.connect(broker.url) as bus:

        @bus.work("slow")
        async def slow(task):
            time.sleep(2)
            return task.attempt

        assert (await (await bus.task(capability("slow"))).result()).data == 1


async def test_calls_whose_answers_are_lost_take_effect_once(proxy, url, name):
    notes = []
    async with flowbus.connect(proxy.url) as asker, flowbus.connect(url) as worker:

        @worker.work(name, concurrency=2)
        async def listen(task):
            notes.append("begun")
            while "end" not in notes:
                notes.extend(note.data for note in await task.notes(wait=30))

        async def with_lost_answer(call, sign):
            await until(lambda: asker.connected)
            proxy.loses_to_client = True
            call = asyncio.ensure_future(call)
            await until(lambda: sign in notes)
            proxy.cut()
            return await call

        handle = await with_lost_answer(asker.task(capability(name)), "begun")
        await with_lost_answer(handle.send("note"), "note")
        await handle.send("end")
        await handle.result()
        assert notes == ["begun", "note", "end"]


async def test_asks_and_steps_wait_out_a_rate_limit(start_broker, tmp_path):
    rights = tmp_path / "rights.yaml"
    rights.write_text('limits:\n  agents:\n    "*": { messages: 60/s }\n')
    broker = start_broker("--rights-file", str(rights))
    async with flowbus.connect(broker.url) as bus:
        runs = []
        bus.work("count", concurrency=8)(lambda task: runs.append(task.data))
        handles = await asyncio.gather(*(bus.task(capability("count"), n) for n in range(80)))
        await asyncio.gather(*(each.result() for each in handles))
        assert sorted(runs) == list(range(80))


async def test_large_tasks_wait_out_a_rate_of_bytes_without_warnings(start_broker, tmp_path, caplog):
    rights = tmp_path / "rights.yaml"
    rights.write_text('limits:\n  agents:\n    "*": { bytes: 1MiB/s }\n')
    broker = start_broker("--rights-file", str(rights))
    async with flowbus.connect(broker.url) as bus:
        for size in (1_000_000, 1_000_000, 100_000):
            await bus.task(capability("review"), bytes(size), wait_for_worker=True)
    assert caplog.messages == []


async def test_a_task_is_refused_at_once_at_the_limit_of_mailboxes(start_broker, tmp_path):
    rights = tmp_path / "rights.yaml"
    rights.write_text('limits:\n  agents:\n    "*": { mailboxes: 1 }\n')
    broker = start_broker("--rights-file", str(rights))
    async with flowbus.connect(broker.url) as bus:
        await bus.task(capability("first"), 1, wait_for_worker=True)
        with pytest.raises(flowbus.FlowbusError) as caught:
            await bus.task(capability("second"), 2, wait_for_worker=True)
        assert caught.value.code == "LIMIT_REACHED"


async def test_a_plain_job_reaches_the_handler_and_comes_again_after_later(url, name):
    seen = []
    async with flowbus.connect(url) as bus:

        @bus.work(name)
        async def take(task):
            await task.progress("Nobody follows a job.")
            seen.append((task.data, task.address is None))
            if task.data == "job" and len(seen) == 2:
                await task.later(0)

        await (await bus.task(capability(name), "task")).result()
        await bus.send(capability(name), "job", assured=True)
        await until(lambda: len(seen) == 3)
        # The worker has one slot, so this task begins only after the job's ack.
        await (await bus.task(capability(name), "task")).result()
        assert seen == [("task", False), ("job", True), ("job", True), ("task", False)]


async def test_a_thread_that_hangs_leaves_the_next_task_to_another_worker(url, name):
    started, may_end = threading.Event(), threading.Event()
    async with flowbus.connect(url) as stuck, flowbus.connect(url) as other:
        stuck.work(name)(lambda task: (started.set(), may_end.wait()))
        first, second = [await other.task(capability(name)) for _ in range(2)]
        await until(started.is_set)
        await first.cancel()
        other.work(name)(lambda task: None)
        await second.result()
        assert second.record.worker == other.agent_id
        assert await stuck.drain()
        may_end.set()


@pytest.mark.time_limit(180)
async def test_over_a_thousand_handles_wait_in_one_gather(url, name, monkeypatch):
    # So most of the reads have to take turns, as they do beyond 7,000 handles.
    monkeypatch.setattr("flowbus._tasks.base.task_calls._LONG_READS", 100)
    async with flowbus.connect(url) as asker, flowbus.connect(url) as worker:

        @worker.work(name, concurrency=64)
        async def double(task):
            return 2 * task.data

        async def ask(n):
            return (await (await asker.task(capability(name), n)).result()).data

        assert await asyncio.gather(*map(ask, range(1100))) == list(range(0, 2200, 2))


async def test_the_blocking_form_works_where_a_loop_runs(url, name):
    with flowbus.sync.connect(url) as bus:

        @bus.work(name)
        def shout(task):
            task.write(task.text())
            return task.ask("How loud?")

        handle = bus.task(capability(name), "hi")
        for step in handle:
            if step.kind == "question":
                handle.answer(11)
        assert handle.result().data == 11
        assert [each.result().data for each in bus.tasks(state="done")] == [11]
