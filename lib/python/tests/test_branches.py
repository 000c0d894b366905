"""Every run of a durable handler takes the same branch: after errors, timeouts and cancellations."""

import asyncio
import contextvars
import threading
from concurrent.futures import ThreadPoolExecutor

import pydantic
import pytest
from support import until_sync

from flowbus import FlowbusError


class Declined(ValueError):
    pass


async def test_the_first_run_gets_the_same_error_as_a_replay(twice):
    seen = []

    async def work(task):
        class Local(Exception):
            pass

        def charge():
            class Hidden(Declined):
                pass

            error = Hidden("No.")
            error.status, error.socket = 402, object()
            raise error

        def fail():
            raise Local

        with pytest.raises(Declined) as caught:
            await task.step("charge", charge)
        seen.append((caught.type, vars(caught.value)))
        with pytest.raises(Local):
            await task.tool("fail", {}, fail)
        with pytest.raises(pydantic.ValidationError, match="1\n  Input should be a valid integer"):
            await task.step("parse", pydantic.TypeAdapter(list[int]).validate_python, [1, "a"])
        await task.notes(wait=3600)

    await twice(work)
    assert seen == [(Declined, {"status": 402})] * 2


async def test_a_timeout_cancels_each_try_and_is_stored(twice):
    ends, codes = [], []

    async def hang():
        try:
            await asyncio.Event().wait()
        finally:
            ends.append("cancelled")

    async def work(task):
        assert await task.step("quick", asyncio.sleep, 0, 7, timeout=60) == 7
        with pytest.raises(TimeoutError) as caught:
            await task.step("slow", hang, timeout=0.05, retry=2, backoff=0)
        codes.append(caught.value.code)
        await task.notes(wait=3600)

    await twice(work)
    assert (ends, codes) == (["cancelled"] * 2, ["TIMEOUT"] * 2)


async def test_a_thread_that_outlasts_its_timeout_begins_no_further_step(twice):
    is_over, late = threading.Event(), []

    def work(task):
        def slow():
            is_over.wait()
            try:
                task.step("late", late.append, "ran")
            except FlowbusError as error:
                late.append(error.code)

        with pytest.raises(TimeoutError):
            task.tool("slow", {}, slow, timeout=0.05)
        is_over.set()
        until_sync(lambda: late)
        task.notes(wait=3600)

    await twice(work)
    assert late == ["TIMEOUT"]


async def test_a_thread_inside_a_step_needs_the_context_to_call_a_tool(twice):
    sent = []

    def work(task):
        def mail(to):
            task.tool("mail", to, sent.append, to)

        with ThreadPoolExecutor(2) as pool:
            with pytest.raises(FlowbusError, match="copy_context"):
                task.step("bare", lambda: pool.submit(mail, "ann").result())
            task.step("invite", lambda: pool.submit(contextvars.copy_context().run, mail, "ann").result())
            list(pool.map(mail, ["bob", "bob"]))
        task.notes(wait=3600)
        mail("ann")

    await twice(work)
    assert sent == ["ann", "bob", "bob", "ann"]
