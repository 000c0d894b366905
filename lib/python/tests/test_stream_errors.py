"""What providers send inside a stream: errors, and tool calls that take long."""

import asyncio
import json
import time

import httpx
import pytest
from support import CHECKOUT

from flowbus import Quota

CASES = json.loads((CHECKOUT / "test/support/stream-errors.json").read_text())


def post(task, events, **options):
    """Calls a model that streams what the async generator function `events` yields."""

    async def body():
        async for event in events():
            yield f"data: {json.dumps(event)}\n\n".encode()

    def answer(request):
        return httpx.Response(200, headers={"content-type": "text/event-stream"}, content=body())

    client = task.http_client(httpx, transport=httpx.MockTransport(answer), **options)
    return client.stream("POST", "http://127.0.0.1/v1/chat/completions", json={"model": "m", "stream": True})


def chunk(delta, finish_reason=None):
    return {"choices": [{"index": 0, "delta": delta, "finish_reason": finish_reason}]}


@pytest.mark.parametrize("case", CASES, ids=lambda case: case["title"])
async def test_an_error_at_the_start_of_a_stream_is_a_refusal_and_free(run, name, case):
    sent = []

    async def events():
        sent.append(1)
        for event in case["events"]:
            yield event

    async def work(task):
        async with post(task, events, quota=Quota(name)) as response:
            assert response.status_code == case["status"]
            assert int(response.headers.get("retry-after-ms", 0)) == case.get("wait", 0)
            assert json.loads(await response.aread())["error"]["message"]

    record, _ = await run(work, durable=True)
    assert (len(sent), record.usage) == (6 if case["status"] == 429 else 1, None)


async def test_a_rate_limit_in_the_middle_of_a_stream_pauses_the_quota(run, name):
    arrivals = []

    async def events():
        arrivals.append(time.monotonic())
        yield chunk({"content": "Some words"})
        yield {"error": {"code": 429, "message": "Please try again in 0.5s."}}

    async def work(task):
        for _ in range(2):
            with pytest.raises(httpx.TransportError, match="broke off"):
                async with post(task, events, quota=Quota(name)) as response:
                    await response.aread()

    record, _ = await run(work, durable=True)
    assert (arrivals[1] - arrivals[0] >= 0.49, record.usage.output) == (True, 6)


async def test_heartbeats_stand_in_for_a_tool_call_that_is_held_back(run):
    deltas = []

    def part(text):
        return {"tool_calls": [{"index": 0, "function": {"arguments": text}}]}

    async def events():
        yield chunk({"role": "assistant", **part("")})
        while len(deltas) < 3:
            yield chunk(part(" "))
            await asyncio.sleep(0.05)
        yield chunk(part("{}"), "tool_calls")

    async def work(task):
        async with post(task, events) as response:
            async for line in response.aiter_lines():
                deltas.extend([json.loads(line[5:])["choices"][0]["delta"]] if line else [])

    await run(work, durable=True)
    assert (deltas[1:3], deltas[-1]) == ([{}, {}], part("{}"))
