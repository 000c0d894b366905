"""Planners and workers of both languages, while workers are killed and the broker restarts."""

import asyncio
import json

import pytest

TASKS = 500

# A worker holds the tasks from a limit on, until the test raises it. So each fault finds work in progress.
PYTHON_WORKER = """
    import asyncio, os, sys
    import flowbus

    async def main():
        limit = 0
        async with flowbus.connect(os.environ["FLOWBUS_URL"], agent_id=sys.argv[1]) as bus:
            @bus.work("python", concurrency=8)
            async def square(task):
                n = task.json()["n"]
                while n >= (seen := limit):
                    print("holding", seen)
                    while limit == seen:
                        await asyncio.sleep(0.05)
                return {"n": n, "square": n * n}

            while line := await asyncio.to_thread(sys.stdin.readline):
                limit = int(line)

    asyncio.run(main())
"""

TYPESCRIPT_WORKER = """
    import { createInterface } from 'node:readline';
    import { setTimeout as sleep } from 'node:timers/promises';
    import { connect } from 'flowbus';

    let limit = 0;
    const agent = await connect(process.env.FLOWBUS_URL, { agentId: process.argv[1] });
    await agent.work('typescript', async (task) => {
      const { n } = task.json();
      for (let seen = limit; n >= seen; seen = limit) {
        console.log(`holding ${seen}`);
        while (limit === seen) await sleep(50);
      }
      return { n, square: n * n };
    }, { concurrency: 8 });
    for await (const line of createInterface({ input: process.stdin })) limit = Number(line);
"""

PYTHON_PLANNER = """
    import asyncio, json, os, sys
    import flowbus

    async def main():
        async with flowbus.connect(os.environ["FLOWBUS_URL"], agent_id="python-planner") as bus:
            async def report(n, handle):
                result = await handle.result()
                print(json.dumps({"asked": n, "result": result.json(), "attempts": handle.record.attempts}))

            reports = []
            for n in range(int(sys.argv[1])):
                handle = await bus.task(flowbus.capability("typescript"), {"n": n}, wait_for_worker=True)
                reports.append(asyncio.create_task(report(n, handle)))
            await asyncio.gather(*reports)

    asyncio.run(main())
"""

TYPESCRIPT_PLANNER = """
    import { connect } from 'flowbus';

    const agent = await connect(process.env.FLOWBUS_URL, { agentId: 'typescript-planner' });
    const reports = [];
    for (let n = 0; n < Number(process.argv[1]); n++) {
      const task = await agent.task({ capability: 'python' }, { n }, { waitForWorker: true });
      reports.push(task.result().then((result) =>
        console.log(JSON.stringify({ asked: n, result: result.json(), attempts: task.attempts }))));
    }
    await Promise.all(reports);
    await agent.close();
"""


@pytest.mark.time_limit(180)
async def test_each_result_arrives_once(start_broker, run_python, run_typescript):
    broker = start_broker("--shards", "4", "--resume-window", "2s")

    def start_workers(number):
        return [
            run_python(PYTHON_WORKER, broker.url, f"python-{number}"),
            run_typescript(TYPESCRIPT_WORKER, broker.url, f"typescript-{number}"),
        ]

    async def work_up_to(limit, workers):
        for worker in workers:
            worker.tell(str(limit))
        for worker in workers:
            await worker.line(f"holding {limit}", timeout=60)

    first, second = start_workers(1), start_workers(2)
    planners = [
        run_python(PYTHON_PLANNER, broker.url, str(TASKS)),
        run_typescript(TYPESCRIPT_PLANNER, broker.url, str(TASKS)),
    ]
    await work_up_to(100, first + second)
    for worker in first:
        worker.kill()
    # New processes take the names of the dead ones.
    first = start_workers(1)
    await work_up_to(250, first + second)
    await asyncio.to_thread(broker.restart)
    await work_up_to(400, first + second)
    # Nobody takes the names of these.
    for worker in second:
        worker.kill()
    for worker in first:
        worker.tell(str(TASKS))

    for planner in planners:
        assert await planner.exit_code(timeout=60) == 0
        reports = sorted(map(json.loads, planner.lines), key=lambda report: report["asked"])
        assert [report["result"] for report in reports] == [{"n": n, "square": n * n} for n in range(TASKS)]
        assert any(report["attempts"] > 1 for report in reports), "The killed workers had no task."
