"""A worker for the capabilities in its arguments, which runs the agents of clients.py.

A person must approve the agent's last search, and its result. The worker prints each search, behind its
capability.
"""

import asyncio
import sys
import uuid
import warnings
from functools import partial
from typing import Any

from clients import CLIENTS, Setup

import flowbus

wording, *capabilities = sys.argv[1:]
warnings.filterwarnings("ignore", ".*[Ii]nteractions", UserWarning)  # Google calls that API experimental.


def transport_to(account: str, httpx: Any) -> Any:
    """Sends every request to this account of the mock model, so a client can keep its vendor's URL."""

    class Transport(httpx.AsyncHTTPTransport):
        async def handle_async_request(self, request: Any) -> Any:
            url = account + request.url.raw_path.decode()
            body = await request.aread()
            return await super().handle_async_request(
                httpx.Request(request.method, url, headers=request.headers, content=body)
            )

    # The mock has no TLS, and loading the authorities is slow.
    return Transport(verify=False)


async def research(capability: str, task: flowbus.Task) -> str:
    order = task.data

    def http_client(httpx: Any, sync: bool = False) -> Any:
        transport = transport_to(order["account"], httpx)
        return task.http_client(httpx, name=order["name"], sync=sync, transport=transport)

    async def find(query: str) -> str:
        print(capability, query)
        return f"Result {uuid.uuid4()}"

    async def search(query: str) -> str:
        """Searches the web."""
        if query == "c":
            await task.ask("Search for c?")
        return await task.tool("search", {"query": query}, find, query)

    instructions = wording if order["name"] else "Without a name, this prompt must not change."
    setup = Setup(http_client, instructions, "Why?", order["stream"], search, task.write)
    text = await CLIENTS[order["client"]](setup)
    await task.ask(text)
    return text


async def main() -> None:
    async with flowbus.connect() as bus:
        for capability in capabilities:
            bus.work(capability, durable=True, suspend_after=0)(partial(research, capability))
        await bus.serve()


asyncio.run(main())
