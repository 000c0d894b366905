"""With default options, no task call and no assured publish fails when a fault hits one of three nodes."""

import asyncio
import os
import signal
from contextlib import AsyncExitStack

import pytest
from support import until, until_sync

import flowbus
from flowbus._connection.silence import Silence
from flowbus._ground.repeating import outage_pause

CLUSTER = """
import { once } from 'node:events';
import { Cluster } from './dist/bench/failover/cluster.js';
import { flowbus, urlsOf } from './dist/bench/failover/flowbus.js';

const cluster = new Cluster(flowbus(['--shards=1', '--announce=auto']), process.argv[1]);
process.on('SIGTERM', () => cluster.stop().then(() => process.exit()));
process.on('uncaughtException', (error) => console.error(error));
await cluster.start();
console.log('urls', ...(await urlsOf(cluster)));
console.log('home', await cluster.leader());
await once(process.stdin, 'data');
await cluster.hit(await cluster.leader());
console.log('hit');
"""
TO = flowbus.capability("review")
PATIENCE = 120
# Each fault needs a cluster of its own, so only `check --all-faults` tries them all.
FAULTS = ["power-cut", *(["kill", "isolation", "rolling-restart"] if os.getenv("ALL_FAULTS") else [])]


async def review(task):
    if task.address is None:
        return None
    return f"{await task.step('draft', task.text)} {await task.ask('good?')}"


async def calls_of(bus):
    waiting = await bus.task(TO, "later", delay=3600)

    async def result():
        task = await bus.task(TO, "draft", on_question=lambda _: "yes")
        assert (await task.result()).data == "draft yes"

    async def cancel():
        await (await bus.task(TO, "later", delay=3600)).cancel()

    return [
        result,
        cancel,
        waiting.refresh,
        lambda: waiting.send("note"),
        lambda: bus.tasks(limit=1),
        lambda: bus.send(TO, "job", assured=True),
        lambda: bus.send(TO, os.urandom(100_000), assured=True),
    ]


@pytest.mark.time_limit(240)
@pytest.mark.parametrize("fault", FAULTS)
async def test_no_call_fails(fault, run_typescript, cleanup):
    cluster = run_typescript(CLUSTER, "", fault)
    cleanup.callback(until_sync, lambda: cluster.has_ended)
    cleanup.callback(cluster.signal, signal.SIGTERM)
    urls = (await cluster.line("urls", PATIENCE)).split()[1:]
    async with flowbus.connect(urls[0]) as founder:
        founder.work(TO.name, durable=True)(review)
        home = int((await cluster.line("home", PATIENCE)).split()[1])
    async with AsyncExitStack() as stack:
        # The only worker must leave the faulty node too.
        worker, *askers = [await stack.enter_async_context(flowbus.connect(u)) for u in [urls[home], *urls]]
        worker.work(TO.name, durable=True, concurrency=20)(review)
        calls = [call for asker in askers for call in await calls_of(asker)]
        await asyncio.gather(*(call() for call in calls))

        async def repeat(call):
            while not cluster.find("hit"):
                await call()
                await asyncio.sleep(0.1)  # Keeps the load light.
            await call()

        cluster.tell("go")
        await asyncio.gather(*map(repeat, calls))


async def test_only_a_worker_leaves_a_silent_node_while_idle(
    url, proxy, start_proxy, broker, name, monkeypatch
):
    monkeypatch.setattr("flowbus._connection.line.LOOK_INTERVAL", 0.1)
    other = start_proxy(broker)
    urls = [proxy.url, other.url, url]
    async with flowbus.connect(urls) as idle, flowbus.connect(urls) as worker:
        await worker.subscribe(name, print, group=name)
        proxy.loses_to_broker = True
        await until(lambda: worker._line.number == 2)
        assert idle._line.number == 1
        # The silent node would answer now, but it is tried last.
        proxy.loses_to_broker, other.refuses = False, True
        other.cut()
        await until(lambda: worker._line.number == 3)
        assert worker._line._url.port == broker.port


@pytest.mark.parametrize(
    ("awaited", "is_subscriber", "firsts"),
    [
        (None, False, {}),
        ("answer", False, {"ping": 1, "search": 3, "give up": 13}),
        ("jobs", False, {"ping": 3, "search": 5}),
        ("jobs", True, {"ping": 3, "search": 9}),
    ],
)
def test_the_steps_of_a_silence(awaited, is_subscriber, firsts):
    silence = Silence()
    steps = [silence.look(awaited, is_subscriber) for _ in range(40)]
    assert {step: steps.index(step) for step in steps if step} == firsts


def test_pauses_are_short_unless_the_outage_is_long_or_the_calls_are_many():
    assert outage_pause(30, 1) <= 0.2
    assert min(outage_pause(60, 1), outage_pause(10, 4000)) >= 1
