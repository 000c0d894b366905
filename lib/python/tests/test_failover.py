"""Agents go on at another node when their own is killed, or cannot serve."""

import asyncio
import json
import socket
from contextlib import closing
from http.client import HTTPConnection

import pytest
from support import Proxy, until

import flowbus


async def test_agents_move_to_a_given_or_an_announced_node(start_broker, name):
    flags = ["--mesh-port", "0", "--announce", "auto"]
    survivor = start_broker(*flags)
    doomed = start_broker(*flags, "--join", survivor.ready["mesh"][0])
    async with (
        flowbus.connect([doomed.url, survivor.url], learn_addresses=False) as given,
        flowbus.connect(doomed.url) as announced,
    ):
        await given.subscribe(name, (heard := []).append)
        await until(lambda: len(announced._line._settings.addresses.all()) == 2)
        doomed.kill()
        await until(lambda: given._line.number > 1 and announced._line.number > 1)
        await given.agents()  # Its answer follows that of the repeated subscribe.
        await announced.publish(name, "moved")
        await until(lambda: heard)
        assert heard[0].data == "moved"


async def test_an_agent_stays_on_a_node_with_trouble_until_another_serves(
    start_broker, start_proxy, proxy, name
):
    lone = start_proxy(start_broker("--mesh-port", "0", "--replicas", "2"))
    proxy.refuses = True
    urls = [lone.url, proxy.url]
    async with (
        flowbus.connect(urls, learn_addresses=False) as bus,
        flowbus.connect(urls, reconnect=False) as fixed,
    ):
        await bus.subscribe(name, (heard := []).append)
        await until(lambda: proxy.refused >= 2)
        await fixed.publish(name, "here")
        await until(lambda: heard)
        assert bus._line.number == 1
        proxy.refuses = False
        await until(lambda: bus._line.number == 2)
        assert bus._line._url.port == proxy.port
        await fixed.agents()


@pytest.mark.time_limit(120)
async def test_a_busy_worker_leaves_a_node_that_is_cut_off(start_broker, cleanup, name):
    # The nodes announce an address that hangs up, so they reach each other only where they join.
    nowhere = cleanup.enter_context(Proxy(0))
    nowhere.refuses = True
    flags = ["--mesh-port=0", "--replicas=2", "--announce=auto", "--resume-window=30s"]
    flags.append(f"--mesh-announce=127.0.0.1:{nowhere.port}")
    ports = [free_port(), free_port()]
    a = start_broker(*flags, f"--mesh-port={ports[0]}")
    start_broker(*flags, f"--mesh-port={ports[1]}", f"--join=127.0.0.1:{ports[0]}")
    links = [cleanup.enter_context(Proxy(port)) for port in ports]
    c = start_broker(*flags, *(f"--join=127.0.0.1:{link.port}" for link in links))
    await until(lambda: sees_three(a) and sees_three(c))
    may_end, begun = asyncio.Event(), []
    async with flowbus.connect(a.url) as asker, flowbus.connect(c.url) as worker:

        @worker.work(name)
        async def handler(task):
            begun.append(task)
            await may_end.wait()
            return len(begun)

        handle = await asker.task(flowbus.capability(name), "page", wait_for_worker=True)
        await until(lambda: begun)
        assert worker._line.number == 1
        for link in links:
            link.refuses = True
            link.cut()
        await until(lambda: worker._line._url.port != c.port)
        may_end.set()
        assert (await handle.result()).data == 1


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as server:
        return server.getsockname()[1]


def sees_three(broker):
    with closing(HTTPConnection("127.0.0.1", broker.port)) as http:
        http.request("GET", "/v1/cluster")
        nodes = json.load(http.getresponse()).get("nodes", [])
    return sum("version" in node and "trouble" not in node for node in nodes) == 3
