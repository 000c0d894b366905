"""Measures the processor time (ms) of the replay of a long named conversation, unchanged and after an edit.

`own` is the handler's time: the same turns without flowbus, which includes JSON and the HTTP library.
`bus` is what the replay takes beyond that in all threads, from the answer that wakes the task to its result.
"""

import argparse
import asyncio
import json
import time
import uuid

import httpx

import flowbus

TOOL_OUTPUT = "compiling a module, no warnings so far\n" * 100
ANSWER = {
    "choices": [{"index": 0, "finish_reason": "stop", "message": {"role": "assistant", "content": "Build."}}],
    "usage": {"prompt_tokens": 10, "completion_tokens": 5},
}


def build(turn):
    return f"{turn} {TOOL_OUTPUT}"


async def converse(client, run_tool, system, turns):
    messages = [{"role": "system", "content": system}, {"role": "user", "content": "Fix the build."}]
    for turn in range(turns):
        request = {"model": "m", "messages": messages}
        answer = (await client.post("http://127.0.0.1/v1/chat/completions", json=request)).json()
        messages += answer["choices"][0]["message"], {"role": "user", "content": await run_tool(turn)}


async def own_time(turns):
    async def run_tool(turn):
        return build(turn)

    transport = httpx.MockTransport(lambda _: httpx.Response(200, json=ANSWER))
    async with httpx.AsyncClient(transport=transport) as client:
        began = time.process_time()
        await converse(client, run_tool, "Be brief.", turns)
        return time.process_time() - began


async def replay_time(url, turns, deployed_system):
    name, system, paid = f"replay-{uuid.uuid4().hex}", "Be brief.", 0

    def model(_):
        nonlocal paid
        paid += 1
        return httpx.Response(200, json=ANSWER)

    async def work(task):
        client = task.http_client(httpx, name="coder", transport=httpx.MockTransport(model))
        await converse(client, lambda turn: task.tool("build", turn, build, turn), system, turns)
        return await task.ask("Ship it?")

    async with flowbus.connect(url) as asker:
        async with flowbus.connect(url) as worker:
            worker.work(name, durable=True)(work)
            handle = await asker.task(flowbus.capability(name), wait_for_worker=True)
            while not (await handle.refresh()).question:
                assert not handle.record.ended_at, handle.record.error
                await asyncio.sleep(0.1)
            await worker.drain()
        system = deployed_system
        async with flowbus.connect(url) as worker:
            worker.work(name, durable=True)(work)
            began = time.process_time()
            await handle.answer("yes")
            await handle.result()
            took = time.process_time() - began
    assert paid == turns, f"{turns} turns were paid {paid} times."
    return took


async def main(url, turns):
    results = {}
    for form, system in {"same": "Be brief.", "edited": "Be brief and kind."}.items():
        whole, own = await replay_time(url, turns, system), await own_time(turns)
        results[form] = {"own": round(own * 1000), "bus": round((whole - own) * 1000)}
    print(json.dumps(results))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("url", help="the URL of a broker with a data directory")
    parser.add_argument("turns", type=int)
    asyncio.run(main(**vars(parser.parse_args())))
