"""What the model calls of a task count towards its usage, its budget and its quotas."""

import asyncio
import base64
import json
import os
from pathlib import Path

import httpx
import pytest
from support import until

import flowbus
from flowbus import Budget, FlowbusError, Quota, capability
from flowbus._tasks.models.paid_request import read_request

ROUTES = json.loads((Path(__file__).parents[3] / "test/support/model-routes.json").read_text())
FRAMES = {"text/event-stream": "data: {}\n\n", "application/x-ndjson": "{}\n"}


class Model:
    """Gives every request the same answer."""

    def __init__(self, status=200, **response):
        self.paid, self._answer = 0, lambda: httpx.Response(status, **response)

    async def post(self, task, request, path="/messages", **options):
        client = task.http_client(httpx, transport=httpx.MockTransport(self._serve), **options)
        return await client.post(f"http://127.0.0.1{path}", json=request)

    def _serve(self, _):
        self.paid += 1
        return self._answer()


def claude(**usage):
    return Model(json={"type": "message", "role": "assistant", "usage": usage})


@pytest.fixture
def run(url, name):
    async def run(handler, **options):
        async with flowbus.connect(url) as bus:
            bus.work(name, durable=True)(handler)
            handle = await bus.task(capability(name), "", **options)
            await handle.result()
            return handle.record.usage

    return run


@pytest.mark.parametrize("route", ROUTES, ids=lambda route: route["title"])
async def test_a_route_is_stored_and_counted_unless_it_is_free(run, route):
    body = "".join(FRAMES.get(route["type"], "{}").format(json.dumps(event)) for event in route["answer"])
    model, bodies = Model(headers={"content-type": route["type"]}, content=body), []

    async def work(task):
        bodies.append((await model.post(task, route["request"], route["path"])).text)
        if len(bodies) == 1:
            await task.later(0)

    usage = await run(work)
    counted = usage and [*usage.models, usage.input, usage.output]
    assert bodies == [body, body]
    assert (model.paid, counted) == ((2, None) if isinstance(route["usage"], str) else (1, route["usage"]))
    details = {part: count for part in ("cached", "reasoning") if (count := getattr(usage, part, 0))}
    assert details == route.get("details", {})


@pytest.mark.parametrize("depth", [0, 1])
@pytest.mark.parametrize(
    "fields", [{"max_tokens": 50, "input": "word " * 800}, {}], ids=["long", "unlimited"]
)
async def test_parallel_calls_stop_at_the_budget(run, name, depth, fields):
    model = claude(input_tokens=1000, output_tokens=50)

    async def work(task):
        if len(task.text()) < depth:
            await (await task.subtask(capability(name), "x")).result()
        pages = [{"model": "m", "n": n, **fields} for n in range(40)]
        await asyncio.gather(*(model.post(task, page) for page in pages))

    with pytest.raises(FlowbusError, match="budget"):
        await run(work, budget=Budget(tokens=3000))
    assert model.paid == 3


async def test_parallel_calls_all_run_if_only_their_estimates_exceed_the_budget(run):
    model = claude(input_tokens=10, output_tokens=10)

    async def work(task):
        await asyncio.gather(
            *(model.post(task, {"model": "m", "max_tokens": 900, "n": n}) for n in range(10))
        )

    assert (await run(work, budget=Budget(tokens=1000))).tokens == 200


@pytest.mark.parametrize(
    ("headers", "text"), [({}, "Request too large for m"), ({"x-should-retry": "false"}, "")]
)
async def test_a_hopeless_429_is_not_repeated_and_pauses_nobody(run, name, headers, text):
    model = Model(429, headers={"retry-after": "200", **headers}, text=text)

    async def work(task):
        for _ in range(2):
            assert (await model.post(task, {"model": "m"}, quota=Quota(name))).status_code == 429

    await run(work)
    assert model.paid == 2


async def test_cache_reads_count_as_usage_but_not_towards_a_quota(run, name):
    model = claude(input_tokens=200, cache_read_input_tokens=40_000, output_tokens=100)

    async def work(task):
        for n in range(3):
            await model.post(task, {"model": "m", "n": n}, quota=Quota(name, tokens=10_000))

    assert (await run(work)).tokens == 3 * 40_300


def test_a_photo_in_url_safe_base64_counts_as_one_file():
    photo = base64.urlsafe_b64encode(os.urandom(1_000_000)).decode()
    fields = {"contents": [{"inlineData": {"data": photo}}]}
    assert read_request(httpx.Request("POST", "/models/m:generateContent", json=fields)).input < 2000


@pytest.mark.parametrize("durable", [True, False])
async def test_a_task_frees_its_slot_while_it_waits_for_a_quota(url, name, durable):
    release, waiting, most = asyncio.Event(), set(), []
    async with flowbus.connect(url) as bus:

        @bus.work(name, durable=durable, concurrency=8)
        async def work(task):
            waiting.add(task.id)
            most.append(len(waiting))
            async with task.quota(Quota(f"{name}-{task.tenant}", concurrency=1)):
                if task.tenant == "large":
                    await release.wait()
            waiting.remove(task.id)

        handles = [await bus.task(capability(name), tenant="large") for _ in range(25)]
        await (await bus.task(capability(name), tenant="small")).result()
        handles += [await bus.task(capability(name), tenant="large") for _ in range(25)]
        await until(lambda: len(waiting) == 8 + 32)
        release.set()
        await asyncio.gather(*(handle.result() for handle in handles))
    assert max(most) <= 8 + 32 + 1


async def test_a_task_uses_its_ticket_although_a_long_task_has_taken_its_slot(url, name):
    quota, began, release = Quota(name, concurrency=1), asyncio.Event(), asyncio.Event()
    async with flowbus.connect(url) as bus:

        @bus.work(name, concurrency=1)
        async def work(task):
            if task.tenant:
                began.set()
                return await release.wait()
            async with task.quota(quota):
                return "done"

        async with bus.quota(quota):
            waiter = await bus.task(capability(name))
            await bus.task(capability(name), tenant="long")
            await began.wait()
        await waiter.result()
        release.set()
