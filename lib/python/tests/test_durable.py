"""Checkpoints, lasting answers, sleeps and suspensions, in both forms, against real brokers."""

import asyncio
import dataclasses
import datetime
import enum
import os
import signal
import subprocess
import time
import uuid
import zoneinfo

import pydantic
import pytest
from support import sent_by, until

import flowbus
from flowbus import FlowbusError, capability

DURABLE = {"durable": True, "suspend_after": 0}


class Colour(enum.Enum):
    RED = "red"


class Page(pydantic.BaseModel):
    model_config = pydantic.ConfigDict(strict=True)
    title: str
    day: datetime.date = datetime.date(2030, 1, 1)


@dataclasses.dataclass
class Report:
    pages: list
    colour: Colour


class QuotaError(Exception):
    def __init__(self, message, *, status):
        super().__init__(message)
        self.status = status


async def suspended(handle, *kinds):
    async def is_there():
        return sorted(((await handle.refresh()).suspended or {}).get("for", ())) == sorted(kinds)

    await until(is_there)


async def answer(handle, text):
    await suspended(handle, "answer")
    await handle.answer(text)


async def text_of(handle):
    text = ""
    async for step in handle:
        text = "" if step.kind == "begin" else text + (step.text() if step.kind == "text" else "")
    return text


@pytest.mark.parametrize("form", ["async", "plain"])
async def test_steps_answers_and_text_last_through_suspensions_and_attempts(url, name, form):
    calls, stops = [], []

    def call(what):
        calls.append(what)
        return f"{what}{len(calls)}"

    async def with_async(task):
        try:
            await task.write("start ")
            draft = await task.step("draft", call, "draft")
            verdict = await task.ask({"draft": draft})
            await task.write(f"{verdict} ")
            await task.sleep("embargo", 0.6)
            if task.attempt == 1:
                raise ValueError("Once more.")
            await task.write("end")
            return [draft, verdict, await task.step("post", call, "post")]
        except asyncio.CancelledError:
            stops.append(task.suspended)
            raise

    def plain(task):
        try:
            task.write("start ")
            draft = task.step("draft", call, "draft")
            verdict = task.ask({"draft": draft})
            task.write(f"{verdict} ")
            task.sleep("embargo", datetime.timedelta(seconds=0.6))
            if task.attempt == 1:
                raise ValueError("Once more.")
            task.write("end")
            return [draft, verdict, task.step("post", call, "post")]
        except flowbus.Suspended:
            stops.append(task.suspended)
            raise

    async with flowbus.connect(url) as bus:
        bus.work(name, **DURABLE)(with_async if form == "async" else plain)
        handle = await bus.task(capability(name), retry=True)
        live = asyncio.create_task(text_of(handle))
        await answer(handle, "yes")
        assert (await handle.result()).data == ["draft1", "yes", "post2"]
        assert await live == await text_of(handle) == "start yes end"
        assert handle.record.attempts == 2
        assert handle.record.ended_at - handle.record.created_at >= 0.6
        assert stops and all(stops)
        assert [step.checkpoint["name"] async for step in handle if step.checkpoint] == [
            "draft",
            "@rules",
            "embargo",
            "post",
        ]


async def test_each_value_comes_back_as_it_was_also_large_and_encrypted(url, name):
    values = [None, "ä", 1.5, b"", os.urandom(200_000), "x" * 200_000, (1, {2: {3}}), uuid.uuid4()]
    values += [{"at": datetime.datetime.now(datetime.timezone.utc), "raw": b"\xff"}]
    values += [datetime.datetime(2030, 1, 1, tzinfo=zoneinfo.ZoneInfo("Europe/Berlin"))]
    values += [Report([Page(title="a")], Colour.RED)]
    got = []
    async with flowbus.connect(url, encryption_key=os.urandom(32)) as bus:

        @bus.work(name, **DURABLE)
        async def keep(task):
            async def make(value):
                return value if task.attempt == 1 else "again"

            got.append(await asyncio.gather(*(task.step(f"v{n}", make, v) for n, v in enumerate(values))))
            if task.attempt == 1:
                raise ValueError("Once more.")

        await (await bus.task(capability(name), retry=True)).result()
        assert got == [values, values]
        assert got[1][-2].tzinfo == values[-2].tzinfo


async def test_a_step_is_repeated_and_its_error_keeps_its_class_through_a_suspension(url, name):
    tries, seen = [], []

    def refuse():
        tries.append(1)
        raise QuotaError("Too many.", status=429)

    async with flowbus.connect(url) as bus:

        @bus.work(name, **DURABLE)
        async def call(task):
            try:
                await task.step("call", refuse, retry=3, backoff=0.001)
            except QuotaError as error:
                seen.append((str(error), error.status))
                return await task.ask("Give up?")

        handle = await bus.task(capability(name))
        await answer(handle, "yes")
        assert (await handle.result()).data == "yes"
        assert (len(tries), seen, handle.record.attempts) == (3, [("Too many.", 429)] * 2, 1)


async def test_errors_of_the_standard_library_and_a_refused_checkpoint_are_replayed(url, name):
    errors = [OSError(28, "Full"), KeyError("a"), subprocess.CalledProcessError(1, ["ls"]), OSError(2, "No")]
    calls, seen = [], []

    def run(n):
        calls.append(n)
        if n < len(errors):
            raise errors[n]
        return bytes(17 * 1024 * 1024)

    async with flowbus.connect(url) as bus:

        @bus.work(name, **DURABLE)
        def call(task):
            for n in range(5):
                try:
                    task.step(f"s{n}", run, n)
                except Exception as error:
                    seen.append((type(error), str(error), getattr(error, "errno", None)))
            task.ask("Go on?")

        handle = await bus.task(capability(name))
        await answer(handle, "yes")
        await handle.result()
        assert (calls, seen[5:]) == ([0, 1, 2, 3, 4], seen[:5])


async def test_each_answer_serves_one_ask_and_a_fresh_retry_asks_again(url, name):
    async with flowbus.connect(url) as bus:

        @bus.work(name, **DURABLE)
        async def pay(task):
            answers = [await task.step("first", task.ask, "Pay?"), await task.ask("Pay?")]
            with pytest.raises(flowbus.Timeout):
                await task.ask("Anybody?", timeout=0.2)
            await task.fail(" ".join(answers))

        async def fails_with(*answers):
            async def is_asking():
                return (await handle.refresh()).question is not None

            await until(is_asking)
            await handle.answer(answers[0])
            await answer(handle, answers[1])
            with pytest.raises(FlowbusError, match=" ".join(answers)):
                await handle.result()

        handle = await bus.task(capability(name))
        await fails_with("yes", "no")
        await handle.retry()
        with pytest.raises(FlowbusError, match="yes no"):
            await handle.result()
        await handle.retry(fresh=True)
        await fails_with("a", "b")


async def test_a_retry_stores_failed_steps_in_its_event(url, name):
    async with flowbus.connect(url) as bus:

        @bus.work(name, **DURABLE)
        async def refuse(task):
            await task.fail("No.")

        handle = await bus.task(capability(name))
        with pytest.raises(FlowbusError):
            await handle.result()
        await handle.retry(failed_steps=True)
        assert [event.data["failedSteps"] async for event in handle if event.kind == "retry"] == [True]


async def test_a_timeout_lasts_into_the_next_attempt_if_the_handler_was_suspended_behind_it(url, name):
    async with flowbus.connect(url) as bus:

        @bus.work(name, **DURABLE)
        async def handle(task):
            try:
                await task.ask("Now?", timeout=0.001)
            except FlowbusError as error:
                await task.write(error.code)
            await task.notes(wait=3600)
            if task.attempt == 1:
                raise ValueError("Once more.")

        task = await bus.task(capability(name), wait_for_worker=True, retry=2)
        await suspended(task, "note")
        await task.send("Go on.")
        assert await text_of(task) == "TIMEOUT"
        assert task.record.attempts == 2
        assert [step.kind async for step in task].count("question") == 1


async def test_parallel_branches_keep_their_answers_text_and_running_steps(url, name):
    calls = []
    async with flowbus.connect(url) as bus:

        @bus.work(name, **DURABLE)
        async def branch(task):
            answered = asyncio.Event()

            async def approve():
                for part in "ab":
                    await task.write(await task.step(part, str, part))
                verdict = await task.ask("Pay?")
                answered.set()
                return verdict

            async def wake():
                await task.notes(wait=3600)
                await task.write("woke")

            async def write_and_ask():
                for part in "cde":
                    await task.write(await task.step(part, str, part))
                return await task.ask("Pay?")

            async def charge():
                calls.append("charge")
                await asyncio.sleep(0.1)

            async def mail():
                if task.attempt == 1:
                    raise ValueError("Once more.")

            _, first = await asyncio.gather(task.step("build", answered.wait), approve())
            _, second = await asyncio.gather(wake(), write_and_ask())
            await asyncio.gather(task.step("charge", charge), task.step("mail", mail))
            return [first, second]

        handle = await bus.task(capability(name), retry=True)

        async def is_asking():
            return (await handle.refresh()).question is not None

        await until(is_asking)
        await handle.answer("yes")
        await suspended(handle, "answer", "note")
        await handle.send("")
        await answer(handle, "no")
        assert (await handle.result()).data == ["yes", "no"]
        assert (await text_of(handle), calls) == ("abcdewoke", ["charge"])


async def test_only_the_failed_steps_inside_a_step_with_retry_run_again(url, name):
    calls, tries = [], []
    async with flowbus.connect(url) as bus:

        @bus.work(name, **DURABLE)
        async def work(task):
            async def slow():
                await until(lambda: len(tries) > 1)
                calls.append("slow")

            async def flaky():
                await task.step("deep", calls.append, "deep")
                if len(tries) == 1:
                    raise ValueError("Once more.")

            async def outer():
                tries.append(await task.step("done", calls.append, "done"))
                await asyncio.gather(task.step("slow", slow), task.step("flaky", flaky))
                with pytest.raises(FlowbusError, match="named done already"):
                    await task.step("done", str)
                raise ValueError(f"Try {len(tries)}.")

            await task.step("outer", outer, retry=3, backoff=0)

        with pytest.raises(FlowbusError, match="Try 3"):
            await (await bus.task(capability(name))).result()
        assert calls == ["done", "deep", "slow"]


async def test_the_text_of_overlapping_steps_comes_once_although_workers_die(url, name, run_python):
    source = """
        import asyncio, os, signal, sys
        import flowbus

        async def work(task):
            begun = asyncio.Event()

            def die_in(attempt):
                if task.attempt == attempt:
                    os.kill(os.getpid(), signal.SIGKILL)

            async def short():
                await task.step("a", task.write, "a")
                await task.write("ä")

            async def branch():
                await begun.wait()
                await task.step("beside", short)
                await task.write("-")

            async def long(beside):
                await task.step(f"silent {task.attempt}", str)
                await task.write("<")
                begun.set()
                await beside
                die_in(1)
                await task.step("b", task.write, "b")
                die_in(2)
                await task.write(">")

            await task.step("1", task.write, "1")
            await task.step("long", long, asyncio.create_task(branch()))

        async def main():
            async with flowbus.connect(os.environ["FLOWBUS_URL"]) as bus:
                bus.work(sys.argv[1], durable=True)(work)
                await bus.serve()

        asyncio.run(main())
        """
    async with flowbus.connect(url) as bus:
        handle = await bus.task(capability(name), wait_for_worker=True)
        for _ in range(2):
            assert await run_python(source, url, name).exit_code() == -signal.SIGKILL
        run_python(source, url, name)
        assert await text_of(handle) == "1<aä-b>"


async def test_a_finished_step_keeps_its_text_if_a_suspension_comes_before_its_replay(url, name):
    async with flowbus.connect(url) as bus:

        @bus.work(name, **DURABLE)
        def work(task):
            def outer():
                task.step("inner", task.write, "a")
                task.write("b")
                if task.attempt == 1:
                    raise ValueError("Cut off.")

            if task.attempt > 1:
                task.ask("Go on?")
            task.step("outer", outer)

        handle = await bus.task(capability(name), retry=True)
        await answer(handle, "yes")
        assert await text_of(handle) == "ab"


async def test_the_text_behind_each_subtask_comes_once_also_on_a_blocked_loop(url, name):
    async with flowbus.connect(url) as bus:
        bus.work(f"{name}-child")(lambda task: task.data)

        @bus.work(name, **DURABLE)
        async def parent(task):
            async def collect():
                for part in "abcd":
                    child = await task.subtask(capability(f"{name}-child"), part)
                    text = (await child.result()).data
                    time.sleep(0.05)
                    await task.write(text)

            async def wake():
                await task.write(await task.ask("Go on?"))

            await asyncio.gather(collect(), wake())

        handle = await bus.task(capability(name))
        await answer(handle, "!")
        assert await text_of(handle) == "abcd!"


async def test_a_branch_on_a_blocked_loop_is_not_suspended_with_one_that_waits(url, name):
    calls = []
    async with flowbus.connect(url) as bus:

        @bus.work(name, **DURABLE)
        async def branch(task):
            async def work():
                await task.step("a", calls.append, "a")
                time.sleep(0.4)  # A step of any other task could block the loop like this.
                await task.step("b", calls.append, "b")

            await asyncio.gather(task.ask("Go on?"), work())

        await suspended(await bus.task(capability(name)), "answer")
        assert calls == ["a", "b"]


async def test_a_worker_that_drains_begins_a_step_inside_a_running_one_but_none_beside_it(url, name):
    calls, go_on = [], asyncio.Event()
    async with flowbus.connect(url) as worker, flowbus.connect(url) as asker:

        @worker.work(name, durable=True, suspend_after=3600, concurrency=2)
        async def branch(task):
            async def then(step):
                calls.append("waits")
                await go_on.wait()
                await task.step(step, calls.append, step)

            if task.id == "asks":
                await task.ask("Go on?")
            await asyncio.gather(then("beside"), task.step("outer", then, "inside"))

        asks, steps = await asker.task(capability(name), id="asks"), await asker.task(capability(name))
        await until(lambda: len(calls) == 2)
        drained = asyncio.create_task(worker.drain())
        await suspended(asks, "answer")
        go_on.set()
        await drained
        assert calls[2:] == ["inside"]
        await suspended(steps, "worker")


async def test_a_task_wakes_for_each_note_and_takes_the_same_notes_in_each_run(url, name):
    async with flowbus.connect(url) as bus:

        @bus.work(name, **DURABLE)
        def chat(task):
            taken = [[note.data for note in task.notes()]]
            while taken[-1] != ["end"]:
                taken.append([note.data for note in task.notes(wait=3600)])
                task.write(f"{taken[-1][0]} ")
            return taken

        handle = await bus.task(capability(name))
        for note in ("a", "b", "end"):
            await suspended(handle, "note")
            await handle.send(note)
        assert (await handle.result()).data == [[], ["a"], ["b"], ["end"]]
        assert await text_of(handle) == "a b end "


async def test_a_parent_wakes_for_the_questions_and_the_end_of_its_subtask(url, name):
    async with flowbus.connect(url) as bus:

        async def child(task):
            return [await task.ask("Pay?"), await task.ask("Pay?")]

        @bus.work(name, **DURABLE)
        async def parent(task):
            async def pass_up(question):
                return await task.ask(question.data)

            handle = await task.subtask(
                capability(f"{name}-child"), wait_for_worker=True, on_question=pass_up
            )
            return (await handle.result()).data

        handle = await bus.task(capability(name))
        await suspended(handle, "subtask")
        bus.work(f"{name}-child")(child)
        for text in ("yes", "no"):
            await suspended(handle, "subtask", "answer")
            await handle.answer(text)
        assert (await handle.result()).data == ["yes", "no"]


async def test_a_worker_that_stops_hands_its_tasks_on_at_once(url, name, run_python):
    source = """
        import os, sys
        import flowbus.sync

        with flowbus.sync.connect(os.environ["FLOWBUS_URL"]) as bus:
            @bus.work(sys.argv[1], durable=True, suspend_after=3600, concurrency=2)
            def work(task):
                if task.id == "asks":
                    return task.ask("Go on?")
                first = task.step("slow", lambda: [print("in step"), sys.stdin.readline(), os.getpid()][-1])
                return [first, task.step("next", os.getpid)]

            bus.serve()
        """
    old = run_python(source, url, name)
    async with flowbus.connect(url) as bus:
        asks = await bus.task(capability(name), id="asks", wait_for_worker=True)
        steps = await bus.task(capability(name), wait_for_worker=True)
        await old.line("in step")

        async def is_asking():
            return (await asks.refresh()).question is not None

        await until(is_asking)
        old.signal(signal.SIGTERM)
        await suspended(asks, "answer")
        old.tell("go on")
        assert (await old.exit_code(), old.errors) == (0, [])
        new = run_python(source, url, name)
        await asks.answer("yes")
        assert (await asks.result()).data == "yes"
        assert (await steps.result()).data == [old.process.pid, new.process.pid]
        assert (asks.record.attempts, steps.record.attempts) == (1, 1)


async def test_a_wait_frees_the_slot_and_pauses_the_timeout_before_the_suspension(url, name):
    async with flowbus.connect(url) as bus:

        @bus.work(name, durable=True, suspend_after=3600, timeout=2.5)
        async def nap(task):
            await task.sleep("nap", datetime.datetime.fromtimestamp(time.time() + 3))

        first, second = await bus.task(capability(name)), await bus.task(capability(name))
        await asyncio.gather(first.result(), second.result())
        assert second.record.started_at < first.record.ended_at


async def test_wrong_steps_raise_errors_that_say_what_to_do(url, name):
    async def message_of(call):
        with pytest.raises(flowbus.BadValue) as caught:
            await call
        return str(caught.value)

    async with flowbus.connect(url) as bus:

        @bus.work(name, **DURABLE)
        async def wrong(task):
            await task.step("a", int)
            assert "put an index" in await message_of(task.step("a", int))
            assert "cannot be stored: it has the object" in await message_of(task.step("b", object))
            assert "cannot be stored" in await message_of(task.step("c", float, "nan"))
            assert "a function" in await message_of(task.step("d", "text"))

        @bus.work(f"{name}-plain")
        async def plain(task):
            assert "Pass durable=True" in await message_of(task.sleep("a", 1))

        for to in (name, f"{name}-plain"):
            await (await bus.task(capability(to))).result()


async def test_a_cancel_logs_no_error_for_a_step_that_the_handler_has_given_up(url, proxy, name, caplog):
    async with flowbus.connect(url) as asker, flowbus.connect(proxy.url) as bus:
        sent, given_up = sent_by(bus), asyncio.Event()

        @bus.work(name, durable=True)
        async def work(task):
            step = asyncio.create_task(task.step("held", proxy.passes_to_broker.clear))
            await until(lambda: any(op.get("kind") == "checkpoint" for op in sent))
            step.cancel()
            given_up.set()
            await asyncio.Future()

        handle = await asker.task(capability(name))
        await given_up.wait()
        await handle.cancel()
        proxy.passes_to_broker.set()
        await bus.drain()
    assert [each.getMessage() for each in caplog.records if each.name == "asyncio"] == []
