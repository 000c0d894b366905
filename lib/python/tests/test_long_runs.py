"""Workers whose tasks take long: after an outage, under a timeout, in a deploy, and at their own end."""

import asyncio

import pytest
from support import until

import flowbus
from flowbus import capability


async def test_a_worker_fills_its_places_after_an_outage_although_no_task_ends(start_broker, name):
    running = []
    async with flowbus.connect(start_broker("--breaker-cool-down", "100ms").url) as bus:

        @bus.work(name, concurrency=8)
        async def research(task):
            if task.attempt == 1:
                raise ConnectionError("The provider is down.")
            running.append(task.id)
            await asyncio.Future()

        await asyncio.gather(*(bus.task(capability(name), retry=True) for _ in range(8)))
        await until(lambda: len(running) == 8)


async def test_the_timeout_of_a_durable_handler_counts_from_its_last_checkpoint(url, name):
    turns = []
    async with flowbus.connect(url) as bus:

        @bus.work(name, durable=True, timeout=1.5)
        async def research(task):
            for turn in range(10):
                turns.append(await task.step(f"turn {turn}", asyncio.sleep, 0.2, turn))
            await asyncio.Future()

        with pytest.raises(flowbus.FlowbusError, match="neither ended nor stored a checkpoint"):
            await (await bus.task(capability(name))).result()
    assert len(turns) == 10


async def test_a_plain_handler_does_not_repeat_the_steps_of_a_durable_one(url, name):
    charges = []

    async def order(task):
        await task.step("charge", charges.append, "durable")
        await task.ask("Ship?")

    async with flowbus.connect(url) as bus:
        async with flowbus.connect(url) as durable:
            durable.work(name, durable=True, suspend_after=0)(order)
            handle = await bus.task(capability(name), wait_for_worker=True)

            async def is_suspended():
                return (await handle.refresh()).suspended

            await until(is_suspended)
        bus.work(name)(lambda task: charges.append("plain"))
        await handle.answer("yes")
        with pytest.raises(flowbus.FlowbusError, match=r"REPLAY_DIVERGED.*is not durable"):
            await handle.result()
    assert charges == ["durable"]


EXITS = """
import concurrent.futures, contextvars, sys, threading, time, flowbus, flowbus.testing, httpx

name, way, model = sys.argv[1:]
begun = threading.Event()

def chat(task):
    request = {"model": "m", "messages": [{"role": "user", "content": "Hello"}]}
    task.http_client(httpx, sync=True).post(f"{model}/chat/completions", json=request)

def handle(task, calls_model=way == "drain"):
    task.step("first", lambda: (begun.set(), time.sleep(0.3)) and None)
    # The interpreter waits for the threads of a pool, unlike for those of flowbus.
    call, *given = (chat, task) if calls_model else (task.ask, "Go on?")
    try:
        concurrent.futures.ThreadPoolExecutor().submit(contextvars.copy_context().run, call, *given).result()
    except Exception as error:
        print("caught", repr(error))

with flowbus.sync.connect() as bus:
    bus.work(name, durable=True, suspend_after=0)(handle)
    task = bus.task(flowbus.capability(name), wait_for_worker=True)
    begun.wait()
    if way == "drain":
        bus.drain()
    else:
        while not task.refresh().suspended:
            time.sleep(0.02)
    if way == "check":
        flowbus.testing.check_replay_sync(bus, name, lambda task: handle(task, True))
print("closed")
"""


@pytest.mark.parametrize("way", ["drain", "check"])
async def test_a_process_ends_when_its_bus_is_closed_and_no_handler_goes_on(
    url, name, model, run_python, way
):
    child = run_python(EXITS, url, name, way, f"{model.url}/v1")
    assert (await child.exit_code(), child.lines, model.paid) == (0, ["closed"], 0)
