"""Workers as the broker and a supervisor see them, their child processes, and handlers in notebooks."""

import asyncio
import contextlib
import json
import sys
import threading
import urllib.request

import pytest
from support import CHECKOUT, Child, sent_by, until, until_sync

import flowbus
from flowbus import capability


async def activity_of(url, agent_id):
    def get():
        address = f"{url.replace('ws', 'http')}/v1/activity?search={agent_id}"
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(address) as answer:
            return json.load(answer)["agents"][0]

    return await asyncio.to_thread(get)


async def test_a_worker_is_stuck_while_stopped_handlers_hold_all_its_slots(start_broker, name):
    url, may_end = start_broker("--stuck-after", "1s").url, threading.Event()

    async def has_trouble(trouble):
        return (await activity_of(url, name))["trouble"] == trouble

    async with flowbus.connect(url, agent_id=name) as bus:
        bus.work(name, timeout=0.1)(lambda task: may_end.wait())
        await bus.task(capability(name))
        await until(lambda: has_trouble("handler"))
        may_end.set()
        await until(lambda: has_trouble(None))


def test_a_parent_goes_on_although_its_child_hangs_in_the_only_slot(url, name):
    started, may_end = threading.Event(), threading.Event()

    def cancel(child):
        started.wait()
        with contextlib.suppress(flowbus.FlowbusError):  # The parent may end before this call returns.
            child.cancel()

    with flowbus.sync.connect(url) as bus:

        @bus.work(name)
        def handle(task):
            if task.text() == "child":
                started.set()
                return may_end.wait()
            child = task.subtask(capability(name), "child")
            threading.Thread(target=cancel, args=[child], daemon=True).start()
            with pytest.raises(flowbus.FlowbusError):
                child.result()
            return "went on"

        assert bus.task(capability(name), "parent").result(timeout=30).data == "went on"
        may_end.set()


async def test_a_plain_job_of_a_worker_shows_progress_long_before_its_lease_ends(url, name):
    async with flowbus.connect(url) as bus:
        sent, send = [], bus._line.send
        bus._line.send = lambda op: sent.append(op["op"]) or send(op)
        bus.work(name)(lambda job: job.address or asyncio.sleep(600))
        await (await bus.task(capability(name))).result()
        sent.clear()
        await bus.send(capability(name), "job", assured=True)
        await until(lambda: "working" in sent)


HANGS = """
import asyncio, os, sys, time, flowbus

def fetch(task):
    print("fetching", task.text())
    if task.text() == "silent":
        time.sleep(3600)
    return os.getpid()

async def blocks_its_loop(task):
    return fetch(task)

async def main():
    async with flowbus.connect() as bus:
        bus.work(sys.argv[1], timeout=2)(blocks_its_loop)
        await bus.serve()

if sys.argv[2] == "async":
    asyncio.run(main())
else:
    with flowbus.sync.connect() as bus:
        bus.work(sys.argv[1], timeout=2)(fetch)
        bus.serve()
"""


@pytest.mark.parametrize("form", ["async", "sync"])
async def test_a_supervisor_shows_the_prints_of_a_worker_and_restarts_it_when_it_hangs(
    url, name, form, cleanup, monkeypatch
):
    monkeypatch.delenv("PYTHONUNBUFFERED", raising=False)
    command = ["node", CHECKOUT / "ops/flowbus.js", "supervise", "--capability", name, "--min", "1"]
    command += ["--hang-after", "3s", "--grace", "200ms", "--", sys.executable, "-c", HANGS, name, form]
    variables = {"FLOWBUS_URL": url, "PYTHONPATH": str(CHECKOUT / "lib/python")}
    supervisor = cleanup.enter_context(Child(command, variables))
    async with flowbus.connect(url) as bus:
        first = await (await bus.task(capability(name), "good", wait_for_worker=True)).result()
        await bus.task(capability(name), "silent")
        await until(lambda: any(line.endswith("| fetching silent") for line in supervisor.lines))
        assert (await (await bus.task(capability(name), "good")).result()).data != first.data


CHILDREN = """
    import multiprocessing, subprocess, sys, flowbus

    def name_of_a_bus():
        with flowbus.sync.connect() as bus:
            return bus.agent_id

    if sys.argv[1:] == ["child"]:
        print(name_of_a_bus())
    elif __name__ == "__main__":
        with multiprocessing.get_context("fork").Pool(1) as early, flowbus.sync.connect() as bus:
            print(early.apply(name_of_a_bus))
            for method in ("fork", "spawn"):
                with multiprocessing.get_context(method).Pool(1) as pool:
                    print(pool.apply(name_of_a_bus))
            subprocess.run([sys.executable, __file__, "child"])
            print(bus.agents(id=bus.agent_id)[0].agent_id)
        subprocess.run([sys.executable, __file__, "child"])
"""


async def test_a_child_process_gets_the_name_of_its_parent_only_if_that_is_free(url, name, run_python):
    program = run_python(CHILDREN, url, FLOWBUS_AGENT_ID=name)
    assert await program.exit_code(60) == 0
    assert [line == name for line in program.lines] == [False, False, False, False, True, True]


CELL = """
@bus.work(name, concurrency={0})
def handle(task):
    return {0}

@bus.on_message
def answer(message):
    calls.append({0})
    return {0}

@bus.on(f"{{name}}.job", group=name)
def read(job):
    calls.append(-{0})
"""


def test_a_cell_that_runs_again_replaces_its_handlers(url, name, monkeypatch, caplog):
    monkeypatch.setattr(sys, "ps1", ">>> ", raising=False)
    with flowbus.sync.connect(url) as bus:
        notebook = {"bus": bus, "name": name, "calls": []}
        for version in (1, 2):
            exec(CELL.format(version), notebook)
            assert bus.task(capability(name)).result(timeout=30).data == version
            assert bus.request(bus.agent_id, "ping").data == version
            bus.publish(f"{name}.job", 1, assured=True)
            until_sync(lambda last=-version: last in notebook["calls"])
        assert notebook["calls"] == [1, -1, 2, -2]
    assert [record.message for record in caplog.records if record.levelname == "ERROR"] == []


async def test_a_task_that_was_begun_as_plain_gets_the_durable_handler_of_a_new_cell(url, proxy, name):
    async with flowbus.connect(proxy.url) as worker, flowbus.connect(url) as asker:

        @worker.work(name)
        async def handle(task):
            return "plain"

        await (await asker.task(capability(name), wait_for_worker=True)).result()
        proxy.passes_to_broker.clear()

        @worker.work(name, durable=True)
        async def handle(task):  # noqa: F811
            return await task.step("kind", str, "durable")

        task = await asker.task(capability(name))
        assert (await anext(aiter(task))).kind == "begin"
        proxy.passes_to_broker.set()
        assert (await task.result()).data == "durable"
        assert task.record.attempts == 1


async def test_only_a_begin_and_a_final_failure_ask_for_the_record(url, name):
    async with flowbus.connect(url) as bus:
        sent, runs = sent_by(bus), []

        @bus.work(name, durable=True)
        async def handle(task):
            runs.append(await task.step("one", int))
            if len(runs) == 1:
                await task.later(0)
            await task.write("text")
            await task.fail("Never again.")

        with pytest.raises(flowbus.FlowbusError, match="Never again"):
            await (await bus.task(capability(name), wait_for_worker=True)).result()
        steps = [(op["kind"], "brief" in op) for op in sent if op["op"] == "step"]
        assert steps == [
            ("checkpoint", True),
            ("later", True),
            ("begin", False),
            ("text", True),
            ("failed", False),
        ]


async def test_the_failure_of_a_task_names_the_errors_in_an_exception_group(url, name):
    from exceptiongroup import ExceptionGroup

    async with flowbus.connect(url) as bus:

        @bus.work(name)
        async def handle(task):
            raise ExceptionGroup("unhandled errors in a TaskGroup", [KeyError("page")])

        with pytest.raises(flowbus.FlowbusError, match="KeyError: 'page'"):
            await (await bus.task(capability(name))).result()


async def test_a_task_may_write_and_return_text_that_is_cut_inside_a_character(url, name):
    async with flowbus.connect(url) as bus:

        @bus.work(name)
        async def handle(task):
            await task.write("a\ud83d")
            return {"text": "b\ud83d"}

        task = await bus.task(capability(name))
        assert "".join([step.text() async for step in task if step.kind == "text"]) == "a\ufffd"
        assert (await task.result()).data == {"text": "b\ud83d"}
