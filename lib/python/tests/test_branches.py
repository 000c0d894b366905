"""Every run of a durable handler takes the same branch: after errors, timeouts and cancellations."""

import asyncio
import contextvars
import datetime
import re
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import httpx
import pydantic
import pytest
from support import until, until_sync
from test_models import chat, post, stream

import flowbus
from flowbus import FlowbusError, capability


class Declined(ValueError):
    pass


async def test_the_first_run_gets_the_same_error_as_a_replay(twice):
    seen = []

    async def work(task):
        class Local(Exception):
            pass

        def charge():
            class Hidden(Declined):
                pass

            error = Hidden("No.")
            error.status, error.socket = 402, object()
            raise error

        def fail():
            raise Local

        with pytest.raises(Declined) as caught:
            await task.step("charge", charge)
        seen.append((caught.type, vars(caught.value)))
        with pytest.raises(Local):
            await task.tool("fail", {}, fail)
        with pytest.raises(pydantic.ValidationError, match="1\n  Input should be a valid integer"):
            await task.step("parse", pydantic.TypeAdapter(list[int]).validate_python, [1, "a"])
        await task.notes(wait=3600)

    await twice(work)
    assert seen == [(Declined, {"status": 402})] * 2


async def test_a_timeout_cancels_each_try_and_is_stored(twice):
    ends, codes = [], []

    async def hang():
        try:
            await asyncio.Event().wait()
        finally:
            ends.append("cancelled")

    async def work(task):
        assert await task.step("quick", asyncio.sleep, 0, 7, timeout=60) == 7
        with pytest.raises(TimeoutError) as caught:
            await task.step("slow", hang, timeout=0.05, retry=2, backoff=0)
        codes.append(caught.value.code)
        await task.notes(wait=3600)

    await twice(work)
    assert (ends, codes) == (["cancelled"] * 2, ["TIMEOUT"] * 2)


async def test_a_thread_that_outlasts_its_timeout_begins_no_further_step(twice):
    is_over, late = threading.Event(), []

    def work(task):
        def slow():
            is_over.wait()
            try:
                task.step("late", late.append, "ran")
            except FlowbusError as error:
                late.append(error.code)

        with pytest.raises(TimeoutError):
            task.tool("slow", {}, slow, timeout=0.05)
        is_over.set()
        until_sync(lambda: late)
        task.notes(wait=3600)

    await twice(work)
    assert late == ["TIMEOUT"]


async def test_a_thread_inside_a_step_needs_the_context_to_call_a_tool(twice):
    sent = []

    def work(task):
        def mail(to):
            task.tool("mail", to, sent.append, to)

        with ThreadPoolExecutor(2) as pool:
            with pytest.raises(FlowbusError, match="copy_context"):
                task.step("bare", lambda: pool.submit(mail, "ann").result())
            task.step("invite", lambda: pool.submit(contextvars.copy_context().run, mail, "ann").result())
            list(pool.map(mail, ["bob", "bob"]))
        task.notes(wait=3600)
        mail("ann")

    await twice(work)
    assert sent == ["ann", "bob", "bob", "ann"]


@pytest.mark.parametrize("loser", ["step", "stored step", "model", "stream"])
async def test_a_timer_of_the_handler_wins_its_race_again(twice, model, loser):
    model.control(hold=1 if loser == "model" else 0, holdTail=True)
    did, winners = [], []

    async def read(task):
        async with stream(task.http_client(httpx), model) as response:
            await response.aread()

    async def work(task):
        def book():
            did.append("first")
            return until(lambda: "second" in did)

        calls = {"model": lambda: chat(task, model), "stream": lambda: read(task)}
        first = asyncio.ensure_future(calls.get(loser, lambda: task.step("first", book))())
        try:
            await asyncio.wait_for(asyncio.shield(first) if loser == "stored step" else first, 1)
        except asyncio.TimeoutError:
            winners.append("timer")
            await task.step("second", did.append, "second")
        await task.notes(wait=3600)

    await twice(work)
    assert (winners, did.count("second")) == (["timer"] * 2, 1)
    assert did.count("first") + len(model.control()["arrivals"]) == 1


async def test_a_timer_wins_again_although_the_loop_has_stalled_until_it_was_due(twice):
    did, winners = [], []

    async def work(task):
        first = asyncio.ensure_future(task.step("first", until, lambda: did))
        asyncio.get_running_loop().call_later(0.001, time.sleep, 0.25)
        done, _ = await asyncio.wait([first], timeout=0.2)
        winners.append("step" if done else "timer")
        await task.step(f"after the {winners[-1]}", did.append, winners[-1])
        await first
        await task.notes(wait=3600)

    await twice(work)
    assert (winners, did) == (["timer"] * 2, ["timer"])


async def book(task, did):
    first = asyncio.ensure_future(task.step("first", until, lambda: did))
    done, _ = await asyncio.wait([first], timeout=0.3)
    winner = "step" if done else "timer"
    await task.step(f"after the {winner}", did.append, winner)
    await first
    return winner


async def test_a_timer_wins_again_although_other_branches_get_results_all_the_time(twice):
    did, winners = [], []

    async def pack(task):
        n = 0
        while not await task.step(f"pack {n}", lambda: bool(did)):
            n += 1

    async def work(task):
        winners.append((await asyncio.gather(book(task, did), pack(task)))[0])
        await task.notes(wait=3600)

    await twice(work)
    assert (winners, did) == (["timer"] * 2, ["timer"])


@pytest.mark.parametrize("tries", [1, 2])
async def test_a_timer_wins_again_inside_a_step_in_its_next_attempt_or_try(url, name, tries):
    did, winners = [], []

    async def ship(task):
        winners.append(await book(task, did))
        assert len(winners) == 2

    async def work(task):
        await task.step("ship", ship, task, retry=tries, backoff=0.001)

    async with flowbus.connect(url) as bus:
        bus.work(name, durable=True)(work)
        await (await bus.task(capability(name), retry=2)).result()
    assert (winners, did) == (["timer"] * 2, ["timer"])


async def test_a_replay_stops_in_place_of_giving_a_branch_the_time_of_another(twice):
    runs = []

    async def work(task):
        runs.append(quick := asyncio.ensure_future(task.now()))
        if len(runs) == 1:
            await quick
            await asyncio.sleep(0.2)
        await asyncio.gather(task.now(), quick)
        await task.notes(wait=3600)

    with pytest.raises(FlowbusError, match=r"REPLAY_DIVERGED: Parallel branches call task.now\(\) together"):
        await twice(work)


async def test_a_replay_stops_before_the_loser_if_the_timer_is_gone(twice):
    did = []

    async def book():
        did.append("first")
        await asyncio.Event().wait()

    async def work(task):
        try:
            await asyncio.wait_for(task.step("first", book), None if did else 1)
        except asyncio.TimeoutError:
            await task.step("second", did.append, "second")
        await task.notes(wait=3600)

    with pytest.raises(FlowbusError, match=r"REPLAY_DIVERGED.*timer.*the step second.*option timeout"):
        await twice(work)
    assert did == ["first", "second"]


async def test_a_step_that_a_timer_has_ended_runs_again_if_nothing_depended_on_that(url, name):
    async with flowbus.connect(url) as bus:

        @bus.work(name, durable=True)
        async def work(task):
            seconds, limit = (60, 0.05) if task.attempt == 1 else (0, 60)
            return await asyncio.wait_for(task.step("book", asyncio.sleep, seconds, "booked"), limit)

        assert (await (await bus.task(capability(name), retry=2)).result()).data == "booked"


async def test_an_error_that_the_handler_has_acted_on_stays_until_failed_steps(url, name):
    did = []
    async with flowbus.connect(url) as bus:

        @bus.work(name, durable=True)
        def work(task):
            try:
                task.step("charge", lambda: did.append("charge") if did else int("503 Busy"))
            except ValueError:
                task.tool("release", 17, did.append, "release")
                raise
            task.tool("ship", 17, did.append, "ship")

        handle = await bus.task(capability(name), retry=2)
        for failed_steps in (False, True):
            with pytest.raises(FlowbusError, match="503 Busy"):
                await handle.result()
            assert did == ["release"]
            await handle.retry(failed_steps=failed_steps)
        await handle.result()
    assert did == ["release", "charge", "ship"]


@pytest.mark.parametrize("acts", [False, True])
async def test_a_failed_subtask_runs_again_unless_the_handler_has_acted_on_it(url, name, acts):
    did = []
    async with flowbus.connect(url) as bus:

        @bus.work(f"{name}-shaky")
        async def shaky(_):
            did.append("subtask")
            assert len(did) > 1

        @bus.work(name, durable=True)
        async def work(task):
            child = await task.subtask(capability(f"{name}-shaky"))
            sibling = task.step("wait", until, lambda: child.record.ended_at)
            result, _ = await asyncio.gather(child.result(), sibling, return_exceptions=True)
            if isinstance(result, Exception):
                if acts:
                    await task.step("undo", did.append, "undo")
                raise result

        handle = await bus.task(capability(name))
        with pytest.raises(FlowbusError):
            await handle.result()
        await handle.retry()
        await asyncio.gather(handle.result(), return_exceptions=True)
    assert (handle.state, did) == (("failed", ["subtask", "undo"]) if acts else ("done", ["subtask"] * 2))


async def test_the_next_try_of_a_step_finds_its_actions_and_a_replay_skips_them(url, name, twice):
    did = []

    async def work(task):
        async def pay(what):
            await (await task.subtask(capability(f"{name}-bank"), what)).result()

        async def settle():
            await task.tool("mail", 17, did.append, "mail")
            await pay("fee")
            await pay("refund")

        await task.step("settle", settle, retry=2, backoff=0)
        await task.notes(wait=3600)
        await pay("fee")

    async with flowbus.connect(url) as bus:

        @bus.work(f"{name}-bank")
        async def bank(task):
            did.append(task.data)
            assert len(did) != 3

        await twice(work)
    assert did == ["mail", "fee", "refund", "refund", "fee"]


async def test_now_gives_the_same_times_also_behind_a_step_that_has_read_the_clock(twice):
    runs = []

    def work(task):
        runs.append([task.now(), task.step("inside", task.now), task.now()])
        task.notes(wait=3600)

    await twice(work)
    assert runs[0] == runs[1] == sorted(set(runs[0]))


async def test_a_failed_call_fails_in_the_same_way_and_is_not_sent_again(twice, model):
    model.control(faults=[{"status": 400, "body": "No.", "headers": {"x-should-retry": "false"}}, "reset"])
    runs = []

    async def work(task):
        refusal = await post(task.http_client(httpx), model)
        with pytest.raises(httpx.TransportError) as broken:
            await chat(task, model)
        runs.append((refusal.status_code, refusal.text, refusal.headers["x-should-retry"], broken.type))
        await task.notes(wait=3600)

    await twice(work)
    assert (runs[0][:3], runs[0]) == ((400, "No.", "false"), runs[1])
    assert len(model.control()["arrivals"]) == 2


async def test_a_failure_that_the_next_request_has_mended_is_not_paid_again(run, model):
    model.control(faults=[{"status": 503}])
    runs = []

    async def work(task):
        runs.append([(await post(task.http_client(httpx, name="a"), model)).status_code for _ in range(2)])
        if len(runs) == 1:
            await task.later(0)

    await run(work, durable=True)
    assert (runs, model.paid) == ([[503, 200]] * 2, 1)


async def test_a_stream_that_a_plain_def_leaves_early_has_the_same_start(twice, model):
    model.control(holdTail=True)
    texts = []

    def work(task):
        with stream(task.http_client(httpx), model) as response:
            words = (re.search(r'"content":"(\w{8})"', line) for line in response.iter_lines())
            texts.append(next(filter(None, words))[1])
        task.tool("send", texts[-1], int)
        task.notes(wait=3600)

    await twice(work)
    assert (texts[0], model.paid) == (texts[1], 1)


async def test_a_request_with_todays_date_and_no_name_gets_one_warning(run, model, caplog):
    dated = f"Today is {datetime.datetime.now(datetime.timezone.utc)}"

    async def work(task):
        await chat(task, model, dated, name="report")
        assert "today's date" not in caplog.text
        for _ in range(2):
            await chat(task, model, dated)

    await run(work, durable=True)
    assert caplog.text.count("today's date") == 1


async def test_a_branch_of_a_failed_try_runs_no_tool_beside_the_next_try(twice):
    did, tries = [], []

    async def work(task):
        async def pay():
            await task.tool("quote", 17, until, lambda: len(tries) > 1)
            await task.tool("pay", 17, did.append, "pay")

        async def fail_once():
            await asyncio.sleep(0.2)
            tries.append(1)
            assert len(tries) > 1

        await task.step("order", lambda: asyncio.gather(pay(), fail_once()), retry=2, backoff=0)
        await task.notes(wait=3600)

    await twice(work)
    assert did == ["pay"]


@pytest.mark.parametrize("case", ["earlier try", "branch", "branch beside a step", "after a timer"])
async def test_what_a_finished_step_has_left_behind_stops_no_replay(twice, model, case):
    did, branches = [], []

    async def work(task):
        async def book():
            await asyncio.sleep(0.2)
            await task.tool("book", 17, did.append, "book")

        async def order():
            if case.startswith("branch"):
                branches.append(asyncio.ensure_future(book()))
            elif case == "after a timer":
                await asyncio.wait([slow := asyncio.ensure_future(task.sleep("slow", 60))], timeout=0.2)
                slow.cancel()
                await asyncio.wait([slow])
                await chat(task, model)
                await book()
            elif not did:
                await book()
                raise Declined

        await task.step("order", order, retry=2, backoff=0)
        await (task.step("wait", until, lambda: did) if "beside" in case else until(lambda: did))
        await task.tool("mail", 17, did.append, "mail")
        await task.notes(wait=3600)
        await task.tool("close", 17, did.append, "close")

    await twice(work)
    assert did == ["book", "mail", "close"]


async def test_a_step_that_times_out_withdraws_its_question(url, name):
    async with flowbus.connect(url) as bus:

        @bus.work(name, durable=True)
        def work(task):
            with pytest.raises(TimeoutError):
                task.step("book", task.ask, "The clerk?", timeout=2)
            return task.ask("The boss?")

        handle = await bus.task(capability(name), on_question=lambda it: "yes" if "boss" in it.data else None)
        assert (await handle.result()).data == "yes"


async def test_a_failed_branch_runs_again_although_the_other_pauses_before_its_step(url, name):
    async with flowbus.connect(url) as bus:

        @bus.work(name, durable=True)
        async def work(task):
            async def sibling():
                await asyncio.sleep(0.5)
                await task.step("sibling", int)

            shaky = asyncio.ensure_future(task.step("shaky", lambda: 1 / (task.attempt - 1)))
            await sibling()
            return await shaky

        assert (await (await bus.task(capability(name), retry=2)).result()).data == 1


async def test_an_answer_keeps_its_place_although_the_other_branch_was_between_two_calls(
    url, name, monkeypatch
):
    monkeypatch.setattr("flowbus._tasks.durable.idleness._BETWEEN_CALLS", 3600)
    orders, is_asking = [], asyncio.Event()

    async def work(task):
        orders.append(order := [])

        async def ask():
            await task.ask("Go on?")
            order.append("answer")

        async def build():
            await task.step("first", is_asking.wait)
            order.append("first")
            if len(orders) == 1:  # As on a busy machine, the branch makes its next call only late.
                await asking
            await task.step("second", int)
            order.append("second")

        await asyncio.gather(asking := asyncio.create_task(ask()), build())
        if len(orders) == 1:
            await task.later(0)

    async with flowbus.connect(url) as bus:
        bus.work(name, durable=True)(work)
        handle = await bus.task(capability(name))
        await anext(step async for step in handle if step.kind == "question")
        is_asking.set()
        await until(lambda: orders == [["first"]])
        await handle.answer("yes")
        await handle.result()
    assert orders == [["first", "answer", "second"]] * 2
