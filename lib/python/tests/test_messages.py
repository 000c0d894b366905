"""Live messages, requests, history, last values and the directory."""

import asyncio
import os
import threading
from dataclasses import dataclass

import pytest
from support import until

import flowbus

TRACE = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"


async def code_of(call):
    with pytest.raises(flowbus.FlowbusError) as raised:
        await call
    return raised.value.code


async def read(subscription, count):
    return [(await subscription.next(timeout=20)).data for _ in range(count)]


async def test_a_message_keeps_its_kind_and_its_fields(url, name):
    @dataclass
    class Page:
        number: int

    async with flowbus.connect(url, agent_id=name) as bus:
        subscription = await bus.subscribe(f"{name}.*")
        for data in ("text", b"\xff", Page(7), None):
            await bus.publish(f"{name}.a", data)
        assert await read(subscription, 4) == ["text", b"\xff", {"number": 7}, None]
        await bus.publish(f"{name}.b", 1, key="k", headers={"unit": "mm"}, priority="high")
        async for msg in subscription:
            assert (msg.topic, msg.sender, msg.key, msg.priority) == (f"{name}.b", name, "k", "high")
            assert msg.headers == {"unit": "mm"}
            break
        assert await code_of(subscription.next(timeout=20)) == "CLOSED"


async def test_each_subscription_gets_what_its_pattern_matches(url, name):
    async with flowbus.connect(url) as bus:
        one, twin, deep, tail = [await bus.subscribe(f"{name}.{end}") for end in ("*", "*", "**", "**.z")]
        await twin.unsubscribe()
        for topic in ("", ".a", ".a.z", ".z"):
            await bus.publish(name + topic, topic)
        assert await read(one, 2) == [".a", ".z"]
        assert await read(deep, 4) == ["", ".a", ".a.z", ".z"]
        assert await read(tail, 2) == [".a.z", ".z"]


async def test_a_handler_gets_messages_in_order_and_outlives_its_failures(url, name, caplog):
    got = []
    async with flowbus.connect(url) as bus:

        @bus.on(name)
        def handle(msg):
            got.append(msg.data)
            if msg.data == 1:
                raise SystemExit("no exit")

        await asyncio.gather(*(bus.publish(name, n) for n in range(200)))
        await until(lambda: len(got) == 200)
    assert got == list(range(200))
    assert "no exit" in caplog.text


async def test_concurrency_bounds_the_calls_of_a_handler(url, name):
    running, counts, go = set(), [], asyncio.Event()

    async def hold(msg):
        running.add(msg.data)
        counts.append(len(running))
        await go.wait()
        running.remove(msg.data)

    async with flowbus.connect(url) as bus:
        await bus.subscribe(name, hold, concurrency=3)
        last = await bus.subscribe(f"{name}.last")
        for n in range(9):
            await bus.publish(name, n)
        # Once this one is here, all nine have arrived.
        await bus.publish(f"{name}.last", None)
        await read(last, 1)
        await until(lambda: len(running) >= 3)
        go.set()
        await until(lambda: len(counts) == 9)
        assert max(counts) == 3


async def test_a_slow_reader_keeps_the_newest_messages_and_hears_of_its_loss(url, name, caplog):
    async with flowbus.connect(url) as bus:
        slow = await bus.subscribe(name, max_waiting=3)
        for n in range(10):
            await bus.publish(name, n)
        await until(lambda: slow.missed == 7)
        assert await read(slow, 3) == [7, 8, 9]
    assert "too slow" in caplog.text


async def test_the_waiting_messages_have_a_bound_in_bytes(url, name, monkeypatch):
    monkeypatch.setattr("flowbus._receiving.subscription._MOST_BYTES", 500_000)
    async with flowbus.connect(url) as bus:
        slow = await bus.subscribe(name)
        await asyncio.gather(*(bus.publish(name, "x" * 10_000) for _ in range(200)))
        await until(lambda: slow.missed > 100)


@pytest.mark.parametrize("blocks", [False, True])
async def test_a_slow_handler_delays_no_request_and_no_other_topic(url, name, blocks):
    go, handled = threading.Event(), []

    def index_in_thread(message):
        go.wait()
        handled.append(message.data["n"])

    async def index(message):
        await until(go.is_set, 60)
        handled.append(message.data["n"])

    async with flowbus.connect(url) as indexer, flowbus.connect(url) as other:
        try:
            await indexer.subscribe(f"{name}.docs", index_in_thread if blocks else index)
            await indexer.subscribe(flowbus.INBOX, lambda _: "here")
            news = await indexer.subscribe(f"{name}.news")
            # This is more than the broker's backlog and the sockets can take.
            for n in range(400):
                await other.publish(f"{name}.docs", {"n": n, "text": "x" * 50_000})
            await other.publish(f"{name}.news", "changed")
            assert (await other.request(indexer.agent_id, "status", timeout=20)).data == "here"
            assert (await read(news, 1), handled) == (["changed"], [])
        finally:
            go.set()
        await until(lambda: len(handled) == 400)
        assert handled == list(range(400))


async def test_a_read_that_is_cancelled_loses_no_message(url, name):
    async with flowbus.connect(url) as bus:
        subscription = await bus.subscribe(name)
        assert await code_of(subscription.next(timeout=0.01)) == "TIMEOUT"
        await bus.publish(name, "kept")
        await until(lambda: subscription._waiting)
        reading = asyncio.create_task(subscription.next())
        await asyncio.sleep(0)
        while subscription._waiting:  # This blocks the loop, so the message cannot reach the task.
            pass
        reading.cancel()
        await asyncio.wait([reading])
        assert await read(subscription, 1) == ["kept"]


async def test_last_values(url, name):
    async with flowbus.connect(url) as bus:
        assert await bus.last(f"{name}.a") is None
        await bus.publish(f"{name}.a", {"on": True}, retain=True)
        assert (await bus.last(f"{name}.a")).data == {"on": True}
        first = await bus.subscribe(f"{name}.*")
        assert (await first.next(timeout=20)).retained
        second = await bus.subscribe(f"{name}.**")
        assert await read(second, 1) == [{"on": True}]
        await bus.publish(f"{name}.a", "", retain=True)
        assert await read(first, 1) == [""], "The value for the second subscription does not come again."
        assert await bus.last(f"{name}.a") is None


async def test_a_replay_fills_the_gap_of_a_reconnect_and_repeats_nothing(url, proxy, name):
    topic = f"history.{name}"
    async with flowbus.connect(url) as writer, flowbus.connect(proxy.url) as reader:
        for n in range(4):
            await writer.publish(topic, n)
            await asyncio.sleep(0.002)  # A resumed replay tells messages apart by their millisecond.
        live = await reader.subscribe(f"{topic}.**")
        replay = await reader.subscribe(topic, replay=2)
        await writer.publish(topic, 4)
        assert await read(replay, 3) == [2, 3, 4]
        assert await read(live, 1) == [4]
        plain = await reader.subscribe(name)
        proxy.refuses = True
        proxy.cut()
        await until(lambda: not reader.connected)
        await writer.publish(topic, 5)
        proxy.refuses = False
        assert await read(replay, 1) == [5]
        await plain.everywhere()
        await writer.publish(topic, 6)
        await writer.publish(name, "back")
        assert await read(replay, 1) == [6]
        assert await read(plain, 1) == ["back"]
        assert await code_of(reader.subscribe(name, replay=1)) == "HISTORY_UNAVAILABLE"


async def test_a_request_gets_the_return_value_or_the_error(url, name):
    release = asyncio.Event()
    async with flowbus.connect(url, agent_id=name) as server, flowbus.connect(url) as bus:

        @server.on_message
        async def answer(msg):
            if msg.data == "hang":
                await release.wait()
            return {"half": lambda: 21, "none": lambda: None, "set": set}.get(msg.data, lambda: 1 / 0)()

        reply = await bus.request(name, "half", timeout=20)
        assert (reply.sender, reply.data) == (name, 21)
        assert (await bus.request(name, "none", timeout=20)).data is None
        with pytest.raises(flowbus.FlowbusError, match=r"HANDLER_FAILED.*ZeroDivisionError"):
            await bus.request(name, "other", timeout=20)
        with pytest.raises(flowbus.FlowbusError, match=r"HANDLER_FAILED.*JSON cannot hold"):
            await bus.request(name, "set", timeout=20)
        assert await code_of(bus.request(name, "hang", timeout=0.05)) == "TIMEOUT"
        assert await code_of(bus.request(f"{name}-absent", "")) == "UNKNOWN_AGENT"
        assert await code_of(bus.request(flowbus.capability(name), "")) == "UNKNOWN_AGENT"


async def test_a_request_by_capability_passes_over_busy_and_draining_agents(url, name):
    able = flowbus.capability(name)
    async with (
        flowbus.connect(url, capabilities=[name]) as free,
        flowbus.connect(url, capabilities=[name]) as busy,
        flowbus.connect(url) as bus,
    ):
        inbox = await free.subscribe(flowbus.INBOX)
        busy.on_message(lambda msg: "busy")
        await busy.update(busy=True)
        for n in range(5):
            await bus.send(able, n)
        assert await read(inbox, 5) == list(range(5))
        await free.drain()
        assert (await bus.request(able, "", timeout=20)).data == "busy"


async def test_an_update_outlasts_a_reconnect(url, proxy, name):
    async with flowbus.connect(proxy.url, agent_id=name) as agent, flowbus.connect(url) as bus:
        await agent.update(capabilities=[name], metadata={"room": 7}, busy=True)
        proxy.cut()
        await until(lambda: proxy.accepted == 2 and agent.connected)
        [record] = await until(lambda: bus.agents(capability=name, online=True, busy=True))
        assert (record.agent_id, record.metadata, record.state) == (name, {"room": 7}, "online")


async def test_large_payloads_reach_each_reader_and_return_as_replies(url, name):
    scan = os.urandom(300_000)
    async with flowbus.connect(url, agent_id=name) as bus:
        readers = [await bus.subscribe(name), await bus.subscribe(f"{name}.**")]
        await bus.publish(name, scan)
        await bus.publish(name, "after")
        for reader in readers:
            assert await read(reader, 2) == [scan, "after"]
        bus.on_message(lambda msg: msg)
        assert (await bus.request(name, {"text": "é" * 100_000}, timeout=20)).data == {"text": "é" * 100_000}


async def test_unread_large_payloads_leave_the_pool(start_broker):
    broker = start_broker("--max-message", "1MiB", "--payload-pool", "4MiB")
    async with flowbus.connect(broker.url) as reader, flowbus.connect(broker.url) as writer:
        slow = await reader.subscribe("scans", max_waiting=1)
        for _ in range(20):
            await writer.publish("scans", bytes(300_000), timeout=20)
        await until(lambda: slow.missed == 19)


async def test_typescript_and_python_ask_each_other_and_pass_the_trace_on(url, name, run_typescript):
    async with flowbus.connect(url, agent_id=name) as bus:

        @bus.on_message
        async def relay(msg):
            if msg.data == "fail":
                raise ValueError("no paper")
            return (await bus.request(msg.sender, msg.payload, timeout=20)).data

        child = run_typescript(
            """
            import { connect } from 'flowbus';
            const [to, traceparent] = process.argv.slice(1);
            const agent = await connect(process.env.FLOWBUS_URL);
            agent.on('message', (msg) => `${msg.payloadSize} ${msg.traceparent}`);
            const options = { traceparent, timeout: 20_000 };
            console.log('reply', (await agent.request(to, new Uint8Array(200_000), options)).text());
            await agent.request(to, 'fail', options).catch((error) => console.log(error.code, error.message));
            """,
            url,
            name,
            TRACE,
        )
        assert await child.line("reply") == f"reply 200000 {TRACE}"
        assert "ValueError: no paper" in await child.line("HANDLER_FAILED")


async def test_the_blocking_form_works_inside_a_running_loop(url, name):
    with flowbus.sync.connect(url, agent_id=name) as bus:

        @bus.on_message
        def answer(msg):
            msg.reply(threading.current_thread() is not threading.main_thread())

        assert bus.request(name, "", timeout=20).data is True
        subscription = bus.subscribe(name)
        bus.publish(name, "first", retain=True, traceparent=TRACE)
        assert bus.last(name).text() == "first"
        for msg in subscription:
            if msg.data == "first":
                bus.publish(name, "second")
            else:
                assert (msg.data, msg.traceparent) == ("second", TRACE)
                break
        assert flowbus.traceparent.get() is None
        assert [agent.agent_id for agent in bus.agents(id=name)] == [name]


async def test_a_loop_ends_with_its_bus_and_raises_if_the_agent_is_replaced(url, name):
    async def collect(subscription):
        return [msg async for msg in subscription]

    async with flowbus.connect(url, agent_id=name) as old:
        replaced = asyncio.create_task(collect(await old.subscribe(name)))
        async with flowbus.connect(url, agent_id=name) as new:
            closed = asyncio.create_task(collect(await new.subscribe(name)))
            assert await code_of(replaced) == "AGENT_REPLACED"
        assert await closed == []


async def test_wrong_arguments_raise_at_the_call(url, name):
    async with flowbus.connect(url) as bus:
        for call in (
            bus.publish(name, float("nan")),
            bus.publish(name, 1, id="only-assured"),
            bus.publish(name, 1, headers={"n": 1}),
            bus.publish(name, 1, traceparent="short"),
            bus.request(name, 1, timeout=-1),
            bus.subscribe(name, group="crew", replay=1),
            bus.subscribe(name, lease=5),
            bus.subscribe(name, "no function"),
        ):
            assert await code_of(call) == "BAD_OPTION"
        assert await code_of(bus.publish("a.*", 1)) == "BAD_TOPIC"
        with pytest.raises(ValueError, match="BAD_PATTERN"):
            bus.on("a..b")(print)
