"""The life of a bus: close, serve, signals, the blocking form, and the threads of handlers."""

import asyncio
import contextvars
import signal
import sys
import threading

import pytest
from support import until
from test_line import call, heard, raises

import flowbus
from flowbus._ground.signals import _DUPLICATE_WINDOW
from flowbus._ground.threads import Handler, on_line


async def test_close_loses_nothing_that_was_sent_and_later_calls_say_closed(url, name):
    async with flowbus.connect(url) as reader:
        events = await heard(reader, pattern=name)
        bus = await flowbus.connect(url)
        sends = [call(bus, "publish", topic=name, data=[n, "x" * 5000]) for n in range(300)]
        await asyncio.gather(*map(asyncio.create_task, [*sends, bus.close(), bus.close()]))
        await until(lambda: len(events) == 300)
        assert [event["data"][0] for event in events] == list(range(300))
        with raises("CLOSED"):
            await call(bus, "ping")
        (record,) = await until(lambda: offline(reader, bus.agent_id))
        assert record["state"] == "offline"


async def offline(bus, agent_id):
    records = (await call(bus, "agents", id=agent_id))["records"]
    return [record for record in records if record["state"] != "online"]


async def test_close_ends_the_calls_that_wait_for_a_broker(proxy):
    bus = await flowbus.connect(proxy.url)
    proxy.refuses = True
    proxy.cut()
    await until(lambda: not bus.connected)
    waiting = asyncio.create_task(call(bus, "ping", timeout=None, repeat=True))
    await until(lambda: "ping" in bus._line._calls._windows)
    await bus.close()
    with raises("CLOSED"):
        await waiting
    await until(lambda: not bus._line._tasks)


async def test_close_gives_up_on_a_broker_that_does_not_answer(proxy, monkeypatch):
    monkeypatch.setattr("flowbus._connection.line._CLOSE_TIMEOUT", 0.05)
    bus = await flowbus.connect(proxy.url)
    proxy.loses_to_broker = True
    await asyncio.wait_for(bus.close(), 5)
    await until(lambda: not bus._line._tasks)


async def test_serve_raises_when_the_bus_ends_for_good_and_restores_the_signals(url, name):
    before = signal.getsignal(signal.SIGTERM)
    async with flowbus.connect(url, agent_id=name) as first:
        with raises("AGENT_ID_TAKEN"):
            await flowbus.connect(url, agent_id=name, replace=False)
        async with flowbus.connect(url, agent_id=name):
            with raises("AGENT_REPLACED"):
                await first.serve()
    assert signal.getsignal(signal.SIGTERM) == before


async def test_the_blocking_form_works_in_a_running_loop_and_serves_in_another_thread(url):
    async def token():
        return "unchecked"

    with flowbus.sync.connect(url, token=token) as bus:
        assert bus.connected
        assert bus.drain(timeout=30)
        serving = asyncio.get_running_loop().run_in_executor(None, bus.serve)
    await serving
    assert not bus.connected


async def test_drain_says_whether_the_work_ended_in_time(url):
    async with flowbus.connect(url) as bus:
        bus._line.on_drain.append(lambda: asyncio.Event().wait())
        assert await bus.drain(timeout=0.01) is False


# The work ends when the test writes a line.
SERVER = """
    import asyncio, signal, sys, threading, time, flowbus

    def work():
        print("draining")
        open(0, closefd=False).readline()
        print("finished")

    def announce():
        while signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
            time.sleep(0.01)
        print("serving")

    async def main():
        async with flowbus.connect() as bus, flowbus.connect() as other:
            bus._line.on_drain.append(bus._line.handler(work))
            await asyncio.gather(bus.serve(), other.serve())

    signal.signal(signal.SIGINT, signal.default_int_handler)
    threading.Thread(target=announce).start()
    if sys.argv[1] == "async":
        asyncio.run(main())
    else:
        with flowbus.sync.connect() as bus:
            bus._line.on_drain.append(bus._line.handler(work))
            bus.serve()
"""


@pytest.mark.parametrize(("form", "number"), [("async", signal.SIGTERM), ("sync", signal.SIGINT)])
async def test_a_signal_finishes_the_running_work(url, run_python, form, number):
    child = run_python(SERVER, url, form)
    await child.line("serving")
    child.signal(number)
    await child.line("draining")
    child.tell("go on")
    assert (await child.exit_code(), child.lines[-1], child.errors) == (0, "finished", [])


@pytest.mark.parametrize(("form", "number"), [("async", signal.SIGINT), ("sync", signal.SIGTERM)])
async def test_a_second_signal_ends_the_program_at_once(url, run_python, form, number):
    child = run_python(SERVER, url, form)
    await child.line("serving")
    child.signal(number)
    await child.line("draining")
    await asyncio.sleep(_DUPLICATE_WINDOW)
    child.signal(number)
    assert await child.exit_code() in (-number, 128 + number)
    assert "finished" not in child.lines


@pytest.mark.parametrize("form", ["async", "sync"])
async def test_a_signal_that_arrives_twice_counts_once(url, run_python, form):
    # The clock of the signals stands still, so the two are close however slow the machine is.
    setup = "flowbus._ground.signals.time = type('Clock', (), {'monotonic': lambda: 0})\n    def work():"
    source = SERVER.replace("def work():", setup)
    child = run_python(source, url, form)
    await child.line("serving")
    child.signal(signal.SIGTERM)
    await child.line("draining")
    child.signal(signal.SIGTERM)
    child.tell("go on")
    assert (await child.exit_code(), child.lines[-1]) == (0, "finished")


async def test_a_second_ctrl_c_does_not_wait_for_a_thread_of_asyncio(url, run_python):
    source = SERVER.replace("bus._line.handler(work)", "bus._line.handler(lambda: asyncio.to_thread(work))")
    child = run_python(source, url, "async")
    await child.line("serving")
    child.signal(signal.SIGINT)
    await child.line("draining")
    await asyncio.sleep(_DUPLICATE_WINDOW)
    child.signal(signal.SIGINT)
    assert await child.exit_code() == 128 + signal.SIGINT


async def test_an_idle_consumer_drains_without_a_broker_and_its_capability_stays_away(proxy, name):
    async with flowbus.connect(proxy.url) as bus:
        await bus.subscribe(flowbus.capability(name), print)
        proxy.refuses = True
        proxy.cut()
        await until(lambda: not bus.connected)
        assert await bus.drain(timeout=20)
        proxy.refuses = False
        (record,) = await until(lambda: bus.agents(id=bus.agent_id, online=True))
        assert record.capabilities == ()


async def test_a_close_before_the_answer_to_a_decorator_is_no_failure(proxy, name, caplog):
    async with flowbus.connect(proxy.url) as bus:
        with pytest.raises(flowbus.BadValue, match="white space"):
            bus.work("two words")
        proxy.loses_to_broker = True
        bus.work(name)(print)
        await until(lambda: bus._line._calls._sent)
        closing = asyncio.ensure_future(bus.close())
        await until(lambda: bus._line._closing is not None)
        proxy.refuses = True
        proxy.cut()
        await closing
    assert [record.message for record in caplog.records if record.levelname == "ERROR"] == []


async def test_a_result_can_be_polled_with_a_timeout_of_0(url, name):
    async with flowbus.connect(url) as bus:
        bus.work(name)(lambda task: task.ask("Which?"))
        task = await bus.task(flowbus.capability(name))
        await until(lambda: bus.tasks(state="asking"))
        with pytest.raises(TimeoutError):
            await task.result(timeout=0)
        await task.answer(7)
        (other,) = await until(lambda: bus.tasks(state="done"))
        assert (await task.result(timeout=0)).data == (await other.result(timeout=0)).data == 7


async def test_ctrl_c_interrupts_a_blocking_call_and_a_forgotten_bus_lets_the_program_end(url, run_python):
    source = """
        import signal, time, flowbus
        signal.signal(signal.SIGINT, signal.default_int_handler)
        bus = flowbus.sync.connect()
        bus._line.on_drain.append(bus._line.handler(lambda: print("waiting") or time.sleep(600)))
        try:
            bus.drain()
        except KeyboardInterrupt:
            print("interrupted", bus.connected)
    """
    child = run_python(source, url)
    await child.line("waiting")
    child.signal(signal.SIGINT)
    assert (await child.exit_code(), child.lines[-1], child.errors) == (0, "interrupted True", [])


async def test_a_forked_process_connects_anew_and_can_be_terminated(url, run_python):
    source = """
        import multiprocessing, time, flowbus
        from flowbus._ground.signals import at_first_signal

        def forked():
            try:
                bus.drain()
            except flowbus.FlowbusError as error:
                sending.send((error.code, flowbus.sync.connect().connected))
            time.sleep(600)

        receiving, sending = multiprocessing.Pipe()
        with flowbus.sync.connect() as bus, at_first_signal(print):
            process = multiprocessing.get_context("fork").Process(target=forked)
            process.start()
            print(*receiving.recv())
            process.terminate()
            process.join()
            print(process.exitcode, bus.connected)
    """
    child = run_python(source, url)
    assert (await child.exit_code(), child.lines) == (0, ["CLOSED True", "-15 True"])


def run(function):
    return on_line(Handler(function, asyncio.get_running_loop()).__call__)()


async def test_a_handler_runs_on_its_loop_or_in_a_thread_with_the_context_of_the_call():
    variable = contextvars.ContextVar("variable")
    variable.set(7)

    def plain():
        return threading.current_thread().name, variable.get()

    async def coroutine():
        return plain()

    assert await run(plain) == ("flowbus-handler", 7)
    assert await run(coroutine) == await run(lambda: coroutine()) == ("MainThread", 7)


async def test_no_exception_of_a_handler_ends_a_loop():
    async def leaves():
        sys.exit(1)

    async def is_cancelled():
        raise asyncio.CancelledError

    for function in (leaves, sys.exit, lambda: next(iter([]))):
        with pytest.raises(RuntimeError, match="The handler raised"):
            await run(function)
    with raises("ABORTED"):
        await run(is_cancelled)


async def test_a_cancel_reaches_an_async_handler():
    began, cancelled = asyncio.Event(), asyncio.Event()

    async def waits():
        began.set()
        try:
            await asyncio.Event().wait()
        finally:
            cancelled.set()

    running = asyncio.create_task(run(waits))
    await began.wait()
    running.cancel()
    await cancelled.wait()
