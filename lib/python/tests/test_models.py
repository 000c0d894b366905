"""Model calls, usage, budgets and quotas, against a real broker and the mock model."""

import asyncio
import email.utils
import gzip
import json
import os
import time

import httpx
import pytest
from support import Proxy, until
from test_durable import DURABLE, answer, suspended, text_of

import flowbus
from flowbus import Budget, FlowbusError, Quota, capability
from flowbus._tasks import quotas as _quotas
from flowbus._tasks.base.task_calls import _QUOTA_WAITS
from flowbus._tasks.models import model_call
from flowbus._tasks.models.paid_request import read_request
from flowbus._tasks.models.refusals import retry_after

CHAT = "/v1/chat/completions"
TOOLS = [{"type": "function", "function": {"name": "act"}}]


def post(client, model, prompt="Hello", path=CHAT, **fields):
    return client.post(model.url + path, json={"model": "m", "messages": [prompt], **fields})


def stream(client, model, **fields):
    return client.stream("POST", model.url + CHAT, json={"model": "m", "stream": True, **fields})


async def chat(task, model, prompt="Hello", **options):
    return (await post(task.http_client(httpx, **options), model, prompt)).raise_for_status().text


def names_of(steps):
    return [step.checkpoint["name"] for step in steps if step.checkpoint]


async def cause_of(handle):
    with pytest.raises(FlowbusError, match="TASK_FAILED"):
        await handle.result()
    return handle.record.error["cause"]


@pytest.mark.parametrize(
    "verb", ["generateContent", "streamGenerateContent", "streamGenerateContent?alt=sse"]
)
async def test_a_plain_def_replays_gemini_and_pays_for_a_changed_request(run, model, verb):
    answers = []

    def work(task):
        with task.http_client(httpx) as client:
            for prompt in ("same", len(answers)):
                answers.append(post(client, model, prompt, f"/v1/models/m:{verb}").text)
        if len(answers) == 2:
            task.later(0)

    record, _ = await run(work, durable=True)
    assert answers[0] == answers[2]
    assert (model.paid, record.usage.input, record.usage.output) == (3, 300, 60)


async def test_only_the_answer_is_stored_and_new_keys_find_it(url, name, model):
    old, new, stored, keys = os.urandom(32), os.urandom(32), [], []

    async def work(task):
        keys.append(key := os.urandom(8).hex())
        text = await chat(task, model, headers={"authorization": key}, params={"key": key})
        history = task._scope.durable.history
        stored.extend([await history.content_of(event) for event in history.answers.stored.values()])
        await task.ask("Go on?")
        return text

    async with flowbus.connect(url, encryption_key=[old, new]) as bus:
        async with flowbus.connect(url, encryption_key=old) as worker:
            worker.work(name, **DURABLE)(work)
            await suspended(handle := await bus.task(capability(name)), "answer")
        async with flowbus.connect(url, encryption_key=[new, old]) as worker:
            worker.work(name, **DURABLE)(work)
            await handle.answer("yes")
            text = (await handle.result()).data
    assert model.paid == 1
    assert stored[0].encrypted
    head, _, body = gzip.decompress(stored[0].payload).decode().partition("\n")
    assert (head.partition(";")[0], body) == ("application/json", text)
    assert "Hello" not in head
    assert not any(key in head for key in keys)


async def test_equal_requests_in_two_steps_and_after_a_failure_keep_their_answers(run, model):
    model.control(faults=[{"status": 500}])
    runs = []

    async def work(task):
        runs.append(await task.step("first", chat, task, model, retry=2, backoff=0))
        model.control(faults=[{"status": 500}] if len(runs) == 1 else [])
        assert (await post(task.http_client(httpx), model)).status_code == 500
        await chat(task, model)
        await task.step("act", int)
        if len(runs) == 1:
            await task.later(0)
        assert await task.step("second", chat, task, model) != runs[0]

    await run(work, durable=True)
    assert model.paid == 3


@pytest.mark.parametrize("end", ["raise", "fail", "outside"])
async def test_retries_forget_the_last_answer_and_then_all_since_the_last_step(url, name, model, end):
    async with flowbus.connect(url) as bus:

        @bus.work(name, durable=True)
        async def work(task):
            await chat(task, model, "kept")
            await task.step("tool", int)
            await chat(task, model, "first")
            await chat(task, model, "last")
            if end == "outside":
                model.control(faults=[{"status": 503}])
                await chat(task, model)
            if end == "fail":
                await task.fail("A bad answer.")
            raise ValueError("A bad answer.")

        handle, paid = await bus.task(capability(name)), []
        for fresh in (False, False, False, False, True):
            await cause_of(handle)
            paid.append(model.paid)
            await handle.retry(fresh=fresh)
        await cause_of(handle)
    assert paid == ([3] * 5 if end == "outside" else [3, 3, 4, 4, 6])
    assert model.paid == paid[-1] + 3


async def test_followers_get_a_piped_stream_once(url, name, model):
    runs = []
    async with flowbus.connect(url) as bus:

        @bus.work(name, **DURABLE)
        async def work(task):
            runs.append(texts := [])

            async def pipe(prompt):
                async with stream(task.http_client(httpx), model, input=prompt) as response:
                    async for text in response.aiter_text():
                        texts.append(text)
                        await task.write(text)

            await pipe("before a step")
            await task.step("tool", int)
            await pipe("before a suspension")
            await task.ask("Go on?")
            await pipe("before a new attempt")
            await pipe(f"changed {len(runs)}")
            if len(runs) == 2:
                await task.later(0)

        await answer(handle := await bus.task(capability(name)), "yes")
        assert await text_of(handle) == "".join(runs[2])
    assert model.paid == 5


async def test_text_streams_at_once_and_a_cancelled_stream_counts_an_estimate(run, model):
    model.control(holdTail=True)

    async def work(task):
        async with stream(task.http_client(httpx), model) as response:
            async for line in response.aiter_lines():
                if "final" in line:
                    break
        await model.holds(0)

    _, steps = await run(work, durable=True)
    assert [(step.kind, step.usage.estimated) for step in steps if step.usage] == [("usage", True)]


async def test_the_tool_calls_of_a_broken_stream_never_arrive(run, model):
    model.control(faults=["cut"])

    async def work(task):
        with pytest.raises(httpx.TransportError, match="broke off"):
            async with stream(task.http_client(httpx), model, tools=TOOLS) as response:
                async for line in response.aiter_lines():
                    assert "tool_calls" not in line

    await run(work, durable=True)


async def test_a_handler_that_raises_waits_for_a_call_that_nobody_reads(url, name, model):
    model.control(holdTail=True)
    async with flowbus.connect(url) as bus:

        @bus.work(name, durable=True)
        async def work(task):
            client = task.http_client(httpx)
            request = client.build_request("POST", model.url + CHAT, json={"model": "m", "stream": True})
            await client.send(request, stream=True)
            asyncio.get_running_loop().call_soon(lambda: model.control(holdTail=False))
            raise ValueError

        handle = await bus.task(capability(name))
        assert [step.kind async for step in handle] == ["begin", "checkpoint", "checkpoint", "failed"]


async def test_a_cancel_aborts_a_blocking_call_and_closes_its_client(url, name, model):
    model.control(hold=1)
    clients = []
    async with flowbus.connect(url) as bus:

        @bus.work(name)
        def work(task):
            clients.extend([task.http_client(httpx), task.http_client(httpx, sync=False)])
            post(clients[0], model)

        handle = await bus.task(capability(name))
        await model.holds(1)
        await handle.cancel()
        await model.holds(0)
        await until(lambda: all(client.is_closed for client in clients))


@pytest.mark.parametrize("streams", [False, True])
async def test_an_answer_too_large_to_store_passes_only_in_a_step(run, model, monkeypatch, caplog, streams):
    monkeypatch.setattr(model_call, "MOST_ANSWER", 250)

    async def ask(task):
        return (await post(task.http_client(httpx), model, stream=streams)).text

    async def work(task):
        assert "stop" in await task.step("ask", ask, task)
        try:
            return await ask(task)
        except FlowbusError as error:  # A stream has its status already.
            return str(error)

    record, steps = await run(work, durable=True)
    assert "Make the call inside task.step()" in steps[-1].text()
    assert "would pay for it again" in caplog.text
    assert record.usage.calls == 2


async def test_an_answer_that_the_broker_cannot_take_counts_and_is_refused_in_every_run(run, model):
    statuses = []

    async def work(task):
        welcome = task._scope.calls.line.welcome
        size = welcome["maxMessage"] = welcome["maxPayload"]
        body = json.dumps({"choices": [], "id": os.urandom(size).hex(), "usage": {"prompt_tokens": 7}})
        model.control(faults=[] if statuses else [{"status": 200, "body": body}])
        statuses.append((await post(task.http_client(httpx), model)).status_code)
        await task.step("act", int)
        if len(statuses) == 1:
            await task.later(0)

    record, _ = await run(work, durable=True)
    assert (statuses, record.usage.tokens) == ([413, 413], 7)


async def test_a_proxy_from_the_environment_carries_the_call(run, model, cleanup, monkeypatch):
    proxy = cleanup.enter_context(Proxy(httpx.URL(model.url).port))
    monkeypatch.setenv("no_proxy", "")
    monkeypatch.setenv("http_proxy", f"http://127.0.0.1:{proxy.port}")
    record, _ = await run(lambda task: post(task.http_client(httpx), model).text)
    assert (proxy.accepted, record.usage.tokens) == (1, 120)


@pytest.mark.parametrize("budget", [Budget(tokens=300), Budget(tasks=2)])
async def test_a_tree_that_delegates_without_end_stops_at_its_budget(url, name, model, budget):
    async with flowbus.connect(url) as bus:

        @bus.work(name)
        async def work(task):
            await chat(task, model)
            await (await task.subtask(capability(name))).result()

        handle = await bus.task(capability(name), budget=budget)
        assert await cause_of(handle) == "budget"
        assert (model.paid, handle.record.usage.tokens, handle.record.budget) == (3, 360, budget)


async def test_a_handlers_own_usage_spends_the_budget_of_its_subtask(url, name):
    async with flowbus.connect(url) as bus:

        @bus.work(name)
        def work(task):
            if task.data is None:
                steps = list(child := task.subtask(capability(name), 1, budget=Budget(tokens=10)))
                assert steps[1].usage == flowbus.CallUsage("own", 4, 2, estimated=True)
                return [child.record.error["cause"], child.record.usage.tokens]
            for _ in range(5):
                task.check_budget()
                task.add_usage("own", input=4, output=2, estimated=True)

        assert (await (await bus.task(capability(name))).result()).data == ["budget", 12]


async def test_a_step_that_hides_a_spent_budget_stores_no_result(url, name, model):
    async with flowbus.connect(url) as bus:

        @bus.work(name, durable=True)
        async def work(task):
            async def status():
                return (await post(task.http_client(httpx), model)).status_code

            return await task.step("ask", status)

        handle = await bus.task(capability(name), budget=Budget(tokens=0))
        assert await cause_of(handle) == "budget"
        await handle.retry(budget=Budget(tokens=1))
        assert (await handle.result()).data == 200


async def test_wrong_options_are_refused_at_the_call(run, name):
    def work(task):
        for wrong in [
            lambda: Budget(tokens=-1),
            lambda: Quota("a b"),
            lambda: Quota("a", requests=0),
            lambda: task.subtask(name, budget={"tokens": 1}),
            lambda: task.quota(Quota("a"), tokens=-1),
            lambda: task.add_usage("m", input=-1),
            lambda: task.http_client(json),
            lambda: task.http_client(httpx, quota="openai"),
            lambda: task.http_client(httpx, transport=httpx.BaseTransport()),
        ]:
            with pytest.raises(flowbus.BadValue):
                wrong()

    await run(work)


def test_estimates_skip_images_and_pauses_have_four_forms():
    fields = {"model": "m", "input": "data:image/png;base64," + "A" * 4_000_000}
    assert read_request(httpx.Request("POST", CHAT, json=fields)).input < 2000
    assert retry_after({"retry-after-ms": "250", "retry-after": "1"}, b"") == 0.25
    assert retry_after({"retry-after": "2"}, b"") == retry_after({}, b'"retryDelay": "2s"') == 2
    assert 50 < retry_after({"retry-after": email.utils.formatdate(time.time() + 60, usegmt=True)}, b"") <= 60
    assert retry_after({"retry-after": "nan"}, b"") is None


async def waiting(bus, count):
    """Returns when the broker has had that many open calls for quotas."""
    await until(lambda: bus._scope.calls.quota_waits._value == _QUOTA_WAITS - count)
    await bus.agents()


async def test_a_quota_serves_urgent_waiters_first_and_skips_cancelled_ones(url, name, monkeypatch):
    monkeypatch.setattr(_quotas, "_RENEWAL", 0.005)
    quota, order = Quota(name, concurrency=1), []
    async with flowbus.connect(url) as bus:

        async def use(priority):
            async with bus.quota(quota, priority=priority):
                order.append(priority)

        async with bus.quota(quota):
            users = [asyncio.create_task(use(priority)) for priority in ("low", "high", "critical")]
            await waiting(bus, 3)
            users.pop().cancel()
            await waiting(bus, 2)
        await asyncio.wait_for(asyncio.gather(*users), 5)
    assert order == ["high", "low"]


async def test_a_ticket_is_renewed_after_a_reconnect(proxy, name, monkeypatch):
    monkeypatch.setattr(_quotas, "_RENEWAL", 3600)
    async with flowbus.connect(proxy.url) as bus, bus.quota(Quota(name, concurrency=1)):
        (answers := bus._scope.calls.quota_epochs).clear()
        proxy.cut()
        await until(lambda: name in answers)


async def test_a_handler_that_hangs_with_a_ticket_times_out_although_others_wait(url, name):
    async with flowbus.connect(url) as bus:

        @bus.work(name, timeout=0.2)
        async def work(task):
            async def hang():
                async with task.quota(Quota(name, concurrency=1)):
                    await asyncio.Event().wait()

            await asyncio.gather(hang(), hang())

        assert await cause_of(await bus.task(capability(name))) == "timeout"


async def test_a_killed_worker_gives_its_quota_back(url, name, run_python):
    source = """
        import sys, flowbus
        with flowbus.sync.connect() as bus, bus.quota(flowbus.Quota(sys.argv[1], concurrency=1)):
            input("holding\\n")
    """
    holder = run_python(source, url, name)
    await holder.line("holding")
    holder.kill()
    async with flowbus.connect(url) as bus, bus.quota(Quota(name, concurrency=1)):
        pass


@pytest.mark.time_limit(10)
async def test_a_call_larger_than_its_quota_runs_and_its_estimate_is_corrected(run, name, model):
    async def work(task):
        client = task.http_client(httpx, quota=Quota(name, tokens=60_000))
        for _ in range(2):
            (await post(client, model, max_tokens=1_000_000)).raise_for_status()

    await run(work)


async def test_a_429_pauses_the_quota_and_the_timeout(run, name, model):
    model.control(faults=[{"status": 429, "headers": {"retry-after-ms": "1200"}}])

    async def work(task):
        await chat(task, model, quota=Quota(name))

    record, _ = await run(work, timeout=1)
    refused, repeated = model.control()["arrivals"]
    assert (repeated - refused >= 1190, record.usage.calls) == (True, 1)


async def test_a_quota_repeats_any_request_a_few_times_unless_the_account_is_empty(run, name, model):
    busy = {"status": 429, "headers": {"retry-after-ms": "1"}}
    model.control(faults=[{"status": 429, "body": "insufficient_quota"}, *[busy] * 20])

    def work(task):
        client = task.http_client(httpx, quota=Quota(name))
        assert post(client, model).text == "insufficient_quota"
        assert client.get(f"{model.url}/search").status_code == 429

    await run(work)
    assert len(model.control()["arrivals"]) == 1 + model_call._TRIES


async def test_a_plain_job_calls_a_model_within_a_quota(url, name, model):
    answers = []
    async with flowbus.connect(url) as bus:

        @bus.work(name, durable=True)
        async def work(task):
            answers.append(await chat(task, model, quota=Quota(name)))

        await (await bus.task(capability(name))).result()
        await bus.send(capability(name), "job", assured=True)
        await until(lambda: len(answers) == 2)


@pytest.mark.parametrize("form", ["call", "block"])
async def test_a_draining_worker_suspends_a_task_that_waits_for_a_quota(url, name, model, form):
    quota = Quota(name, concurrency=1)

    async def work(task):
        await task.write("before ")
        if form == "call":
            await chat(task, model, quota=quota)
        else:
            async with task.quota(quota):
                pass
        await task.write("after")

    async with flowbus.connect(url) as bus:
        async with bus.quota(quota), flowbus.connect(url) as worker:
            worker.work(name, durable=True)(work)
            handle = await bus.task(capability(name))
            await waiting(worker, 1)
            assert await worker.drain(timeout=10)
        bus.work(name, durable=True)(work)
        assert (await text_of(handle), handle.record.attempts) == ("before after", 1)
