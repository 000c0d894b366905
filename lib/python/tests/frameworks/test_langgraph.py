"""The manual's LangGraph worker, with the real library."""

import signal

from fake_model import EXAMPLES, fake_model, run_example
from support import until

import flowbus


async def test_an_interrupt_is_the_question_of_its_task(url, run_python, cleanup):
    prompts = []

    def respond(request):
        prompts.append(" / ".join(message["content"] for message in request["messages"]))
        message = {"role": "assistant", "content": prompts[-1].upper()}
        return {"choices": [{"index": 0, "message": message, "finish_reason": "stop"}]}

    worker = run_example(run_python, "langgraph_worker.py", url, cleanup.enter_context(fake_model(respond)))
    async with flowbus.connect(url) as bus:
        write = flowbus.capability("write")
        tides = await bus.task(write, "Explain tides", wait_for_worker=True)
        rain = await bus.task(write, "Explain rain", wait_for_worker=True)
        for task in (tides, rain):
            async for step in task:
                if step.kind == "question":
                    break
            assert step.data == "Who will read it?"
        assert prompts == []

        # Both graphs wait now. Each must get its own answer, in any order.
        await rain.answer("a child")
        assert (await rain.result()).data == "EXPLAIN RAIN / THE READER IS: A CHILD"
        await tides.answer("a sailor")
        assert (await tides.result()).data == "EXPLAIN TIDES / THE READER IS: A SAILOR"
        assert len(prompts) == 2

    worker.signal(signal.SIGTERM)
    assert await worker.exit_code() == 0


async def test_a_tool_loop_repeats_nothing_after_an_edit_while_it_waits(
    start_broker, run_python, model, tmp_path
):
    url, workers = start_broker().url, []
    source = (
        (EXAMPLES / "langgraph_tools.py").read_text().replace("durable=True", "durable=True, suspend_after=0")
    )
    line = "return await task.tool("
    source = source.replace(line, 'call["args"]["query"] == "c" and await task.ask("Search?"); ' + line)
    async with flowbus.connect(url) as bus:
        task = await bus.task(flowbus.capability("research"), "Explain tides", wait_for_worker=True)

        async def rests():
            record = await task.refresh()
            return record.state in ("done", "failed") or (record.question and record.suspended)

        for word in ("careful", "diligent"):
            (file := tmp_path / f"{word}.py").write_text(source.replace("careful", word))
            workers.append(run_example(run_python, str(file), url, f"{model.url}/v1"))
            if task.record.question:
                await task.answer("yes")
            await until(rests)
            workers[-1].signal(signal.SIGTERM)
            assert (await workers[-1].exit_code(), workers[-1].errors) == (0, [])
        assert (await task.result()).data.startswith("final answer")
    assert (model.paid, task.record.attempts) == (3, 1)
    assert sorted(line for each in workers for line in each.lines) == [
        f"searching {query}" for query in "abc"
    ]
