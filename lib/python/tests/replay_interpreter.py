"""Runs the handlers that test/replays invents, like interpreter.ts there. python.ts starts this program."""

import asyncio
import itertools
import json
import logging
import re
import sys
from collections import ChainMap
from concurrent.futures import Future

import httpx

import flowbus

outcomes, refs, buses = {}, itertools.count(), {}


def send(**message):
    sys.stdout.write(json.dumps(message) + "\n")


class Interpreter:
    def __init__(self, task, run=0, is_named=False):
        self.task, self.run, self.is_named = task, run, is_named

    def note(self, ref=None, **event):
        send(capability=self.task.id, ref=ref, event=event | {"run": self.run})

    async def tell(self, **event):
        """The transport of a model call runs on the SDK's own loop, so an outcome may cross threads."""
        outcomes[ref := next(refs)] = outcome = Future()
        outcome.set_running_or_notify_cancel()
        self.note(ref, **event)
        return await asyncio.wrap_future(outcome)

    async def play(self, move, values):
        kind, id = move["kind"], move["id"]
        if "moves" not in move:
            values[id] = await (self.call if kind == "call" else self.act)(move, values)
            self.note(kind="got", id=id, text=values[id])
        elif kind == "all":
            await asyncio.gather(*(self.play(branch, values) for branch in move["moves"]))
        elif kind == "sequence":
            await self.play_each(move, values)
        elif kind == "try":
            try:
                await self.play_each(move, values)
            except Exception:
                self.note(kind="caught")
        elif kind == "saga":
            try:
                await self.play(move["moves"][0], values)
            except Exception:
                await self.play(move["moves"][1], values)
                if move.get("retries"):
                    raise
        else:
            tries = {"retry": 2, "backoff": 0} if move.get("retries") else {}
            values.update(await self.task.step(id, lambda: self.play_each(move, values.new_child()), **tries))

    async def play_each(self, block, values):
        for move in block["moves"]:
            await self.play(move, values)
        return values.maps[0]

    async def act(self, move, values):
        task, kind, id, text = self.task, move["kind"], move["id"], fill(move["input"], values)
        if kind == "question":
            return await task.ask(text)
        if kind == "subtask":
            return (await (await task.subtask(f"{task.id}-{move['name']}", text)).result()).text()

        async def effect():
            if "result" not in (outcome := await self.tell(kind="act", id=id, text=text)):
                raise RuntimeError(f"{id} has failed.")
            return outcome["result"]

        return await (task.step(id, effect) if kind == "step" else task.tool(move["name"], text, effect))

    async def call(self, move, values):
        messages = [{"role": role, "content": fill(move[role], values)} for role in ("system", "user")]
        while True:
            message = await self.send(move, move["model"], messages)
            if message is None and "fallback" in move:
                message = await self.send(move, move["fallback"], messages)
            if message is None:
                raise RuntimeError(f"{move['id']} has failed.")
            if "tool_calls" not in message:
                return message["content"]
            id = f"tool of {move['id']}"
            tool = {"kind": "tool", "id": id, "name": move["tool"], "input": f"{id}: {message['content']}"}
            await self.play(tool, values)
            messages += [message, {"role": "tool", "content": values[id]}]

    async def send(self, move, model, messages):
        tools = [{"name": move["tool"]}] if "tool" in move else []
        request = {"model": model, "messages": messages, "tools": tools, "stream": move.get("leaves", False)}

        async def endless(event):
            yield event.encode()
            await asyncio.Event().wait()

        async def respond(_):
            outcome = await self.tell(kind="request", id=move["id"], request=request)
            if "event" not in outcome:
                return httpx.Response(outcome["status"], json=outcome["body"])
            headers = {"content-type": "text/event-stream"}
            return httpx.Response(200, headers=headers, content=endless(outcome["event"]))

        named = {"name": move["id"]} if self.is_named else {}
        client = self.task.http_client(httpx, transport=httpx.MockTransport(respond), **named)
        async with client.stream("POST", "http://127.0.0.1/chat/completions", json=request) as response:
            if not response.is_success:
                return None
            if request["stream"]:
                return json.loads((await anext(response.aiter_lines()))[5:])["choices"][0]["delta"]
            return json.loads(await response.aread())["choices"][0]["message"]


def fill(text, values):
    return re.sub(r"\{(\w+)\}", lambda found: values.get(found[1], ""), text)


async def handle(task):
    begun = await Interpreter(task).tell(kind="begin")
    style, time = begun["style"], begun["time"]
    values = ChainMap({"time": await task.step("clock", lambda: time) if style == "stored clock" else time})
    return await Interpreter(task, begun["run"], style == "named").play_each(begun["handler"], values)


async def obey(kind, capability):
    if kind == "start":
        buses[capability] = await flowbus.connect(sys.argv[1])
        buses[capability].work(capability, durable=True, suspend_after=0)(handle)
    else:
        await buses.pop(capability).close()
    send(capability=capability)


async def main():
    logging.disable()
    lines, commands = asyncio.StreamReader(limit=2**20), []
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
    async for line in lines:
        if "outcome" in (message := json.loads(line)):
            outcomes.pop(message["ref"]).set_result(message["outcome"])
        else:
            commands.append(asyncio.create_task(obey(**message)))


asyncio.run(main())
