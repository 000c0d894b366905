"""Sticky workers against a real broker. test/integration/tasks/sticky.test.ts has the broker's rules."""

import socket

import pytest

import flowbus
from flowbus import FlowbusError


async def test_a_conversation_stops_without_its_host_and_moves_when_asked(url, name):
    to = flowbus.capability(name)
    async with flowbus.connect(url) as asker:
        async with flowbus.connect(url) as first:
            first.work(name, sticky=True, host_wait=0.1)(lambda task: "first")
            turn = await first.task(to, "", conversation="chat")
            await turn.result()
            assert (turn.record.sticky["host"], turn.record.sticky["wait"]) == (socket.gethostname(), 0.1)
        async with flowbus.connect(url, host="box-7") as second:
            second.work(name, sticky=True, durable=True)(lambda task: "second")
            turn = await asker.task(to, "", conversation="chat")
            with pytest.raises(FlowbusError, match="HOST_GONE"):
                await turn.result()
            await turn.retry(elsewhere=True)
            assert (await turn.result()).text() == "second"
            assert turn.record.sticky["host"] == "box-7"


async def test_a_parent_stops_with_the_code_of_a_subtask_whose_host_is_gone(url, name):
    shell = flowbus.capability(f"{name}-shell")
    async with flowbus.connect(url, host="a") as here, flowbus.connect(url, host="b") as there:
        there.work(shell.name, sticky=True)(lambda task: None)
        await (await there.task(shell, "")).result()

        @here.work(name, sticky=True, durable=True, host_wait=0.1)
        async def work(task):
            await (await task.subtask(shell, "")).result()

        with pytest.raises(FlowbusError, match="HOST_GONE: A subtask has stopped"):
            await (await here.task(flowbus.capability(name), "")).result()


async def test_bad_options_are_refused(url, name):
    with pytest.raises(FlowbusError, match="host must be"):
        flowbus.connect(url, host="agent:ann")
    async with flowbus.connect(url) as bus:
        for options in ({"sticky": "yes"}, {"host_wait": 5}, {"sticky": True, "host_wait": 0}):
            with pytest.raises(FlowbusError, match=r"sticky|host_wait"):
                bus.work(name, **options)
        with pytest.raises(FlowbusError, match="needs a capability"):
            bus.work(sticky="agent")
