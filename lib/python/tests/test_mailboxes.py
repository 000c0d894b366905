"""Assured messages, groups and the agent's own mailbox."""

import asyncio
import os
import time

import pytest
from support import until

import flowbus


async def test_a_return_acks_and_an_exception_nacks(url, name):
    got = []
    async with flowbus.connect(url) as bus:

        @bus.on(name, group="crew", retry_base=0.001)
        async def handle(msg):
            got.append((msg.data, msg.attempt))
            if got == [("a", 1)]:
                raise OSError("no paper")

        stored = await bus.publish(name, "a", assured=True, id="one", key="k")
        assert stored == flowbus.Stored("one", 1, False)
        assert (await bus.publish(name, "a", assured=True, id="one")).duplicate
        await bus.publish(name, "b", assured=True, key="k")
        await until(lambda: len(got) == 3)
        assert got == [("a", 1), ("a", 2), ("b", 1)]
        with pytest.raises(flowbus.FlowbusError, match="NO_MAILBOX"):
            await bus.publish(f"{name}.nobody", "", assured=True)


async def test_jobs_can_be_settled_by_hand_and_a_loop_acks_by_going_on(url, name):
    async with flowbus.connect(url) as bus:
        jobs = await bus.subscribe(flowbus.capability(name), retry_base=0.001)
        for data in "abcd":
            await bus.send(flowbus.capability(name), data, assured=True, key="k")
        await (await jobs.next(timeout=20)).nack("later", retry=0.001)
        again = await jobs.next(timeout=20)
        assert (again.data, again.attempt, again.redelivered) == ("a", 2, True)
        await again.nack("never", retry=False)
        await (await jobs.next(timeout=20)).ack()
        async for msg in jobs:
            if msg.data == "d":
                break

        async def has_left():
            return not await bus.agents(capability=name)

        await until(has_left)
        left = await (await bus.subscribe(flowbus.capability(name))).next(timeout=20)
        assert (left.data, left.attempt) == ("d", 2)


async def test_the_jobs_that_a_subscription_leaves_keep_their_order(url, name):
    async with flowbus.connect(url) as bus:
        first = await bus.subscribe(name, group="crew", prefetch=3)
        for number in range(6):
            await bus.publish(name, number, assured=True)
        await until(lambda: len(first._waiting) == 3)
        await first.unsubscribe()
        second = await bus.subscribe(name, group="crew", prefetch=6)
        assert [(await second.next(timeout=20)).data for _ in range(6)] == list(range(6))


async def test_the_own_mailbox_keeps_large_messages_while_the_agent_is_away(url, name):
    scan = os.urandom(200_000)
    async with flowbus.connect(url, agent_id=name) as agent:
        await agent.subscribe(flowbus.INBOX, mailbox=True)
    async with flowbus.connect(url) as bus:
        await bus.send(name, scan, assured=True)
        async with flowbus.connect(url, agent_id=name) as agent:
            inbox = await agent.subscribe(flowbus.INBOX, mailbox=True)
            assert (await inbox.next(timeout=20)).payload == scan


async def test_assured_messages_are_stored_once_and_in_order_although_answers_are_lost(url, proxy, name):
    got = []
    async with flowbus.connect(url) as worker, flowbus.connect(proxy.url) as bus:
        await worker.subscribe(name, lambda msg: got.append(msg.data[:2]), group="crew")
        proxy.loses_to_client = True
        texts = [f"{n:02}" + "x" * (100_000 if n == 3 else 0) for n in range(20)]
        sending = asyncio.gather(*(bus.publish(name, text, assured=True, key="k") for text in texts))
        await until(lambda: got)
        proxy.cut()
        assert [stored.duplicate for stored in await sending] == [True] + [False] * 19
        await until(lambda: len(got) == 20)
        assert got == [text[:2] for text in texts]


async def test_publishers_and_consumers_go_on_after_a_restart_of_the_broker(start_broker):
    broker = start_broker()
    async with flowbus.connect(broker.url) as bus:
        jobs = await bus.subscribe("jobs", group="crew")
        broker.kill()
        sending = asyncio.create_task(bus.publish("jobs", "waited", assured=True))
        with pytest.raises(TimeoutError, match="repeat it with id="):
            await bus.publish("jobs", "given up", assured=True, timeout=0.05)
        broker.start()
        assert (await sending).mailboxes == 1
        assert (await jobs.next(timeout=30)).data == "waited"


async def test_a_handler_that_blocks_its_loop_keeps_its_job_beyond_the_lease(url, name):
    done, lost = [], []
    async with flowbus.connect(url) as bus:
        # An expired job may return to the same member, so only the broker's notice shows the expiry.
        bus._line.listen("lost", lost.append)

        @bus.on(name, group="crew", lease=2)
        async def handle(msg):
            time.sleep(3)
            done.append(msg.data)

        await bus.publish(name, "long", assured=True)
        await until(lambda: done)
        assert lost == []


async def test_a_job_that_another_consumer_got_during_a_break_is_lost(start_broker, start_proxy, name):
    broker = start_broker("--resume-window=0")
    proxy = start_proxy(broker)
    async with flowbus.connect(proxy.url) as worker, flowbus.connect(broker.url) as rival:
        jobs = await worker.subscribe(name, group="crew", lease=3600)
        await rival.publish(name, "page", assured=True)
        job = await jobs.next(timeout=30)
        assert not job.is_lost
        proxy.refuses = True
        proxy.cut()
        await (await rival.subscribe(name, group="crew")).next(timeout=30)
        proxy.refuses = False
        await until(lambda: job.is_lost)


async def test_a_roll_call_renews_the_jobs_of_its_mailbox(url, name):
    async with flowbus.connect(url) as bus:
        jobs = await bus.subscribe(name, group="crew", lease=3600)
        await bus.publish(name, "page", assured=True)
        job = await jobs.next(timeout=30)
        line, mailbox, sent = bus._line, job._event["mailbox"], []
        line.send = sent.append
        line.loop.call_soon_threadsafe(line._tell, line._listeners["rollCall"], {"mailbox": mailbox})
        await until(lambda: sent)
        del line.send
        assert sent == [{"op": "working", "offset": job._event["offset"], "mailbox": mailbox}]


async def test_a_job_runs_once_through_breaks_during_its_handling_and_after_its_ack(url, proxy, name):
    got, finish = [], asyncio.Event()
    async with flowbus.connect(proxy.url) as worker, flowbus.connect(url) as bus:

        async def handle(msg):
            got.append(msg.data)
            if msg.data == "held":
                await finish.wait()
                proxy.loses_to_broker = True
                await msg.ack()
                proxy.cut()

        await worker.subscribe(name, handle, group="crew", concurrency=4)
        await bus.publish(name, "held", assured=True, key="k")
        await until(lambda: got)
        proxy.cut()
        await until(lambda: proxy.accepted == 2 and worker.connected)
        await bus.publish(name, "beside", assured=True)
        await until(lambda: "beside" in got)
        finish.set()
        await bus.publish(name, "behind", assured=True, key="k")
        await until(lambda: "behind" in got)
        assert got == ["held", "beside", "behind"]


async def test_a_drain_finishes_the_running_job_and_leaves_the_others(url, name):
    got, finish = [], asyncio.Event()
    async with flowbus.connect(url) as worker, flowbus.connect(url) as other:

        async def handle(msg):
            got.append(msg.data)
            await finish.wait()

        await worker.subscribe(name, handle, group="crew", prefetch=2)
        for n in range(3):
            await other.publish(name, n, assured=True)
        await until(lambda: got)
        assert not await worker.drain(timeout=0.05)
        finish.set()
        assert await worker.drain()
        jobs = await other.subscribe(name, group="crew", prefetch=3)
        rest = [await jobs.next(timeout=20) for _ in range(2)]
        assert (got, sorted((msg.data, msg.attempt) for msg in rest)) == ([0], [(1, 1), (2, 1)])


async def test_typescript_and_python_store_jobs_for_each_other(url, name, run_typescript):
    async with flowbus.connect(url) as bus:

        async def double(msg):
            await bus.publish(f"{name}.out", msg.data["text"] * 2, assured=True)

        await bus.subscribe(f"{name}.in", double, group="python")
        child = run_typescript(
            """
            import { connect } from 'flowbus';
            const name = process.argv[1];
            const agent = await connect(process.env.FLOWBUS_URL);
            const show = (msg) => console.log('got', msg.text().length);
            await agent.subscribe(`${name}.out`, show, { group: 'ts' });
            const page = { text: 'x'.repeat(100_000) };
            await agent.publish(`${name}.in`, page, { assured: true, compress: true });
            """,
            url,
            name,
        )
        assert await child.line("got") == "got 200000"


async def test_serve_raises_the_refusal_of_a_decorated_handler(url, name):
    async with flowbus.connect(url) as bus:
        bus.on(name, replay=1)(print)
        with pytest.raises(flowbus.FlowbusError, match="HISTORY_UNAVAILABLE"):
            await bus.serve()


async def test_the_own_mailbox_gives_tasks_to_the_worker_and_messages_to_the_inbox(url, name):
    async with flowbus.connect(url, agent_id=name) as agent, flowbus.connect(url) as bus:
        agent.work()(lambda task: "worked")
        inbox = await agent.subscribe(flowbus.INBOX, mailbox=True)
        await bus.send(name, "plain", assured=True)
        assert (await (await bus.task(name, "task")).result()).data == "worked"
        assert (await inbox.next(timeout=20)).data == "plain"
