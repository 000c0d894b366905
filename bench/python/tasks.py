"""Measures small tasks a second, from the ask to the result, with one worker of flowbus or of Celery.

In the form "steps", each task is durable and stores ten checkpoints.
"""

import argparse
import asyncio
import gc
import json
import os
import signal
import socket
import subprocess
import sys
import time
import warnings
from collections import deque
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from celery import Celery
from celery.exceptions import SecurityWarning

import flowbus

IN_FLIGHT = 64
CLI = Path(__file__).resolve().parents[2] / "ops/flowbus.js"


def double(job):
    return {"n": job["n"] * 2}


def flowbus_worker(url, form):
    async def on_the_loop(task):
        return double(task.data)

    def in_a_thread(task):
        return double(task.data)

    async def in_ten_steps(task):
        return [await task.step(f"step {n}", double, task.data) for n in range(10)][-1]

    async def main():
        handler = {"async": on_the_loop, "def": in_a_thread, "steps": in_ten_steps}[form]
        async with flowbus.connect(url) as bus:
            bus.work("double", concurrency=IN_FLIGHT, durable=form == "steps")(handler)
            await bus.serve()

    asyncio.run(main())


def celery_app(url):
    app = Celery(broker=url, backend=url)
    # Like a task of flowbus, the message stays in the broker until its handler has ended.
    app.conf.task_acks_late = True
    return app, app.task(double, name="double")


def celery_worker(url, pool):
    # 0 lifts the limit on the prefetch, so the worker may hold all tasks in flight, as that of flowbus does.
    flags = f"--pool {pool} --concurrency {IN_FLIGHT if pool == 'threads' else 1} --prefetch-multiplier 0"
    flags += " --loglevel ERROR --without-gossip --without-mingle --without-heartbeat"
    warnings.simplefilter("ignore", SecurityWarning)  # as root in a container
    celery_app(url)[0].worker_main(["--quiet", "worker", *flags.split()])


def flowbus_asker(url, goes_on):
    async def ask(bus, n):
        while True:
            task = await bus.task(flowbus.capability("double"), {"n": n}, wait_for_worker=True)
            assert (await task.result()).data == {"n": 2 * n}
            if not goes_on():
                return

    async def main():
        async with flowbus.connect(url) as bus:
            await asyncio.gather(*(ask(bus, n) for n in range(IN_FLIGHT)))

    asyncio.run(main())


def celery_asker(url, goes_on):
    task = celery_app(url)[1]
    asked = deque((n, task.delay({"n": n})) for n in range(IN_FLIGHT))
    while asked:
        n, result = asked.popleft()
        assert result.get(timeout=30) == {"n": 2 * n}
        if goes_on():
            asked.append((n, task.delay({"n": n})))


@contextmanager
def started(*command, ending=signal.SIGTERM):
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.send_signal(ending)


@contextmanager
def flowbus_broker(directory):
    flags = "--json --port 0 --log-level error"
    with started("node", CLI, "start", *flags.split(), "--data-dir", directory) as broker:
        yield json.loads(broker.stdout.readline())["url"]


@contextmanager
def redis_broker(directory):
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    flags = f"--bind 127.0.0.1 --port {port} --appendonly yes --appendfsync always"
    with started("redis-server", *flags.split(), "--save", "", "--dir", directory) as broker:
        next(line for line in broker.stdout if "Ready to accept" in line)
        yield f"redis://127.0.0.1:{port}"


def cpu_seconds(process):
    fields = Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def measure(bus, form, warmup, seconds):
    broker, asker = (flowbus_broker, flowbus_asker) if bus == "flowbus" else (redis_broker, celery_asker)
    moments, marks = [], []

    def goes_on():
        """Counts one result. The clock starts at the first, when the worker is up."""
        moments.append(time.monotonic())
        if len(marks) < 2 and moments[-1] >= moments[0] + warmup + seconds * len(marks):
            marks.append((len(moments), moments[-1], cpu_seconds(worker)))
        return len(marks) < 2

    with TemporaryDirectory() as directory, broker(directory) as url:
        # Celery's worker does not always end at SIGTERM.
        with started(sys.executable, __file__, "--worker", bus, form, url, ending=signal.SIGKILL) as worker:
            asker(url, goes_on)
            gc.collect()  # Celery's results unsubscribe when they are freed, and need Redis for that.
    tasks, elapsed, used = (end - start for start, end in zip(*marks, strict=True))
    print(f"{bus:8}{form:8}{tasks / elapsed:8.0f} tasks/s{used / tasks * 1e6:8.0f} µs of worker CPU a task")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--warmup", type=float, default=3)
    parser.add_argument("--seconds", type=float, default=5)
    parser.add_argument("--worker", nargs=3, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.worker:
        bus, form, url = options.worker
        (flowbus_worker if bus == "flowbus" else celery_worker)(url, form)
    else:
        for bus, form in [
            ("flowbus", "async"),
            ("Celery", "solo"),
            ("flowbus", "def"),
            ("Celery", "threads"),
            ("flowbus", "steps"),
        ]:
            measure(bus, form, options.warmup, options.seconds)
