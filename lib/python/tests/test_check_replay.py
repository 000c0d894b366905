"""`flowbus.testing.check_replay`."""

import asyncio
import re
import secrets
import time
from dataclasses import dataclass

import httpx
import pytest
from support import until
from test_line import SECRET, token_for

import flowbus
from flowbus import capability
from flowbus.testing import check_replay, check_replay_sync

KEY = secrets.token_bytes(32)
DAY = 86_400


@pytest.fixture
def calls():
    return []


@pytest.fixture
def refund(calls):
    def model(_):
        calls.append("model")
        return httpx.Response(200, json={"choices": [{"message": {"content": "Refund it."}}]})

    def refund(prompt="Judge it.", amount=5, conversation=None, first=None):
        async def handler(task):
            if first is not None:
                await first(task)
            await task.step("order", calls.append, "order")
            client = task.http_client(httpx, name=conversation, transport=httpx.MockTransport(model))
            request = {"model": "m", "messages": [{"role": "user", "content": prompt}]}
            await client.post("http://127.0.0.1/v1/chat/completions", json=request)
            await task.tool("pay", {"amount": amount}, calls.append, "pay")
            await task.ask("Mail it?")
            await task.step("mail", calls.append, "mail")

        return handler

    return refund


async def suspend(url, bus, name, handler, calls):
    """Returns a suspended task, whose worker has left."""
    async with flowbus.connect(url, encryption_key=KEY) as worker:
        worker.work(name, durable=True, suspend_after=0)(handler)
        task = await bus.task(capability(name), wait_for_worker=True)

        async def is_suspended():
            return (await task.refresh()).suspended

        await until(is_suspended)
    calls.clear()
    return task


async def verdicts_of(bus, name, handler, **options):
    report = await check_replay(bus, name, handler, **options)
    assert report.checked > 0
    return "\n".join(f"{each.verdict}: {each.reason}" for each in report.problems)


async def test_it_tells_which_deploys_would_stop_a_task_and_changes_nothing(url, name, refund, calls, caplog):
    async def read_headers(task):
        task.headers.get("user")

    async def fail(_):
        raise KeyError("field")

    def audit(task):
        return task.step("audit", calls.append, "audit")

    deploys = [
        (refund(), "$"),
        (refund(prompt="Judge it well."), "stops: .* differs from LLM call 1 .*message 1 .* the tool pay"),
        (refund(amount=6), "stops: The handler begins the tool pay with a new input.* has changed"),
        (refund(first=lambda task: task.now()), "$"),
        (refund(first=lambda task: asyncio.gather(task.write("text"), task.progress(1))), "$"),
        (refund(first=audit), "unknown: The check cannot see past the step audit.* the step order"),
        (lambda task: task.step("audit", calls.append, "audit"), "unknown: .*the step audit"),
        (
            refund(first=lambda task: task.http_client(httpx).get("http://127.0.0.1/")),
            "unknown: .*new request",
        ),
        (refund(first=lambda task: task.subtask(capability(name))), "unknown: .*a new subtask"),
        (refund(first=lambda task: task.ask("Another?")), "unknown: .*a new question"),
        (refund(first=read_headers), "unknown: .*headers"),
        (refund(first=fail), "fails: KeyError"),
    ]
    async with flowbus.connect(url, encryption_key=KEY) as bus:
        task = await suspend(url, bus, name, refund(), calls)
        record = task.record
        async with flowbus.connect(url, encryption_key=KEY) as checker:
            verdicts = await asyncio.gather(*(verdicts_of(checker, name, each) for each, _ in deploys))
        for verdict, (_, expected) in zip(verdicts, deploys, strict=True):
            assert re.match(expected, verdict)
        assert (await task.refresh(), calls, caplog.records) == (record, [], [])

        bus.work(name, durable=True)(refund())
        await task.answer("yes")
        await task.result()
        assert (calls, task.record.attempts) == (["mail"], 1)


async def test_an_edit_of_a_named_call_passes(url, name, refund, calls):
    async with flowbus.connect(url, encryption_key=KEY) as bus:
        await suspend(url, bus, name, refund(conversation="judge"), calls)
        assert await verdicts_of(bus, name, refund("Judge it well.", conversation="judge")) == ""
        assert calls == []


async def test_a_running_task_keeps_its_lease_and_no_except_block_runs(url, name, calls):
    go_on = asyncio.Event()

    async def slow():
        calls.append("slow")
        await go_on.wait()

    async def handler(task):
        await task.step("order", calls.append, "order")
        try:
            await task.step("slow", slow)
        except Exception:
            calls.append("except")

    async with flowbus.connect(url) as bus:
        bus.work(name, durable=True)(handler)
        task = await bus.task(capability(name))
        await until(lambda: "slow" in calls)
        assert await verdicts_of(bus, name, handler) == ""
        go_on.set()
        assert [event.kind async for event in task] == ["begin", "checkpoint", "checkpoint", "done"]
        assert calls == ["order", "slow"]


async def test_a_plain_def_replays_large_checkpoints_sleeps_subtasks_and_notes(url, name, calls):
    child = capability(f"{name}-child")

    def parent(data):
        def handler(task):
            assert len(task.step("large", lambda: calls.append("large") or "x" * 3_000_000)) == 3_000_000
            task.sleep("short", 0)
            task.on_cancel(child, "undo")
            assert task.subtask(child, data).result().data == data
            task.notes(wait=DAY)

        return handler

    async def waits_for_notes():
        return "note" in str((await task.refresh()).suspended)

    def check(data):
        with flowbus.sync.connect(url) as blocking:
            return check_replay_sync(blocking, name, parent(data)).problems

    async with flowbus.connect(url) as bus:
        bus.work(child)(lambda task: task.data)
        bus.work(name, durable=True, suspend_after=0)(parent("same"))
        task = await bus.task(capability(name))
        await until(waits_for_notes)
        same, (changed,) = await asyncio.gather(
            *(asyncio.to_thread(check, data) for data in ("same", "other"))
        )
        assert (same, changed.address, changed.verdict, calls) == ([], task.address, "stops", ["large"])


async def test_only_the_input_of_a_task_that_has_not_begun_is_checked(url, name, calls):
    @dataclass
    class Order:
        amount: int

    async with flowbus.connect(url) as bus:
        await bus.task(capability(name), {"amount": "five"}, wait_for_worker=True)
        assert await verdicts_of(bus, name, calls.append) == ""
        assert re.match(
            "fails: .*amount", await verdicts_of(bus, capability(name, input=Order), calls.append)
        )
        assert calls == []


async def test_it_refuses_a_capability_that_has_never_had_a_worker(url, name, refund):
    async with flowbus.connect(url) as bus:
        with pytest.raises(flowbus.FlowbusError, match="NO_MAILBOX"):
            await check_replay(bus, name, refund())


async def test_it_tells_whether_a_retry_would_continue_a_stopped_task(url, name, refund, calls):
    async with flowbus.connect(url, encryption_key=KEY) as bus:
        task = await suspend(url, bus, name, refund(), calls)
        bus.work(name, durable=True)(refund(amount=6))
        await task.answer("yes")
        with pytest.raises(flowbus.FlowbusError, match="REPLAY_DIVERGED"):
            await task.result()
        assert (await check_replay(bus, name, refund())).checked == 0
        assert await verdicts_of(bus, name, refund(), stopped=True) == ""
        assert (await verdicts_of(bus, name, refund(amount=6), stopped=True)).startswith("stops")


async def test_a_hang_and_a_missing_key_leave_the_verdict_unknown(url, name, refund, calls):
    async with flowbus.connect(url, encryption_key=KEY) as bus, flowbus.connect(url) as keyless:
        await suspend(url, bus, name, refund(), calls)
        hangs = refund(first=lambda _: asyncio.sleep(DAY))
        assert re.match("unknown: .*0.1 s", await verdicts_of(bus, name, hangs, timeout=0.1))
        assert re.match("unknown: The check cannot read.*key", await verdicts_of(keyless, name, refund()))


async def test_a_token_without_admin_is_refused(start_broker, name, refund):
    url = start_broker("--auth-secret", SECRET).url
    async with flowbus.connect(url, token=token_for(name, capabilities=[name])) as bus:
        with pytest.raises(flowbus.FlowbusError, match=r'FORBIDDEN.*admin: "read"'):
            await check_replay(bus, name, refund())


@pytest.mark.time_limit(300)
async def test_1000_tasks_of_ten_checkpoints_are_checked_at_once(start_broker, name, calls):
    url, asked = start_broker().url, set()

    def pays(is_changed):
        async def handler(task):
            for n in range(10):
                await task.tool("pay", [n, is_changed and task.data % 2 == 1], calls.append, "pay")
            asked.add(task.id)
            await task.ask("Done?")

        return handler

    async with flowbus.connect(url) as bus:
        bus.work(name, durable=True, suspend_after=0, concurrency=200)(pays(False))
        await asyncio.gather(*(bus.task(capability(name), n) for n in range(1000)))
        while len(asked) < 1000:
            await asyncio.sleep(0.1)
        calls.clear()
        began = time.monotonic()
        report = await check_replay(bus, name, pays(True))
        assert time.monotonic() - began < 120  # One task after the other would take 1,000 s.
        assert (report.checked, [each.verdict for each in report.problems], calls) == (
            1000,
            ["stops"] * 500,
            [],
        )
