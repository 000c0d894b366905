"""Busy askers and workers move to the node of their mailbox, on three nodes with TLS and tokens."""

import asyncio
import itertools
import os
import signal
import subprocess
from collections import defaultdict

import pytest
from support import Broker, sent_by, until
from test_failover import free_port
from test_following import Reader
from test_line import SECRET, token_for

import flowbus

pytestmark = pytest.mark.time_limit(180)
PATIENCE = 90
LOOPS = 8


@pytest.fixture
def nodes(start_broker, tmp_path):
    """Each node has a certificate of its own in `ca`, and `all.pem` beside it has those of all."""
    ports, brokers = [free_port() for _ in range(3)], []
    request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2"
    for port in ports:
        names = f"-subj /CN=n{port} -addext subjectAltName=IP:127.0.0.1 -keyout {port}.key -out {port}.pem"
        command = ["openssl", *request.split(), *names.split()]
        subprocess.run(command, cwd=tmp_path, check=True, capture_output=True)
        flags = ["--announce=auto", "--resume-window=30s", "--fsync=interval", "--replicas=2"]
        flags += [f"--auth-secret={SECRET}", f"--mesh-secret={SECRET[::-1]}", f"--mesh-port={port}"]
        flags += [f"--tls-cert-file={tmp_path}/{port}.pem", f"--tls-key-file={tmp_path}/{port}.key"]
        flags += [f"--join=127.0.0.1:{other}" for other in ports[: len(brokers)]]
        brokers.append(broker := start_broker(*flags))
        broker.ca = tmp_path / f"{port}.pem"
    (tmp_path / "all.pem").write_text("".join(broker.ca.read_text() for broker in brokers))
    return brokers


def command(node: Broker, *words):
    flags = ["--json", "--url", node.url, "--ca-file", node.ca, "--token", token_for("admin", admin=True)]
    return subprocess.run([*node._command[:2], *words, *flags], check=True, capture_output=True).stdout


def connect(node, agent, **options):
    token = token_for(agent, capabilities=["work"], send={"capabilities": ["work"]})
    return flowbus.connect(node.url, **{"token": token, "ca_file": node.ca.parent / "all.pem", **options})


async def home_first(nodes):
    await asyncio.to_thread(command, nodes[0], "cluster", "wait", "--nodes", "3")
    async with connect(nodes[0], "founder") as founder:
        await founder.subscribe(flowbus.capability("work"))
    await asyncio.to_thread(command, nodes[0], "cluster", "wait", "--nodes", "3")
    listed = await asyncio.to_thread(command, nodes[0], "mailbox", "ls")
    return sorted(nodes, key=lambda node: f'"node":"{node.ready["node"]}"'.encode() not in listed)


class Load:
    """Short tasks one after the other, beside a long one that streams its text."""

    def __init__(self, worker):
        self.done, self.written, self.is_over = 0, "", False
        self.runs = defaultdict(list)
        worker.work("work", concurrency=2 * LOOPS)(self._handle)

    async def _handle(self, task):
        self.runs[name := task.data.split()[0]].append(task.attempt)
        while name == "long" and not self.is_over:
            self.written += (word := f"{len(self.written)} ")
            await task.write(word)
            await asyncio.sleep(0.005)
        return task.data

    async def ask(self, asker):
        self.reader = Reader(await asker.task(flowbus.capability("work"), "long"))
        self.loops = asyncio.gather(*(self._loop(asker, number) for number in range(LOOPS)))

    async def _loop(self, asker, number):
        for n in itertools.takewhile(lambda _: not self.is_over, itertools.count()):
            # The tasks of one loop travel in parts.
            text = f"{number}-{n} " + "x" * (100_000 if number == 0 else 10)
            assert (await (await asker.task(flowbus.capability("work"), text)).result()).data == text
            self.done += 1

    async def end(self):
        """Asserts that no call has failed, and that the text is whole. Returns the attempts of all runs."""
        goal = self.done + 100
        await until(lambda: self.done >= goal or self.loops.done(), PATIENCE)
        self.is_over = True
        await self.loops
        assert await self.reader.end == self.written
        assert self.runs["long"] == [1]
        return {tuple(attempts) for attempts in self.runs.values()}


def invitations_of(bus):
    bus._line.listen("invite", (invitations := []).append)
    return invitations


async def test_busy_agents_move_without_a_failed_call_a_second_run_or_lost_text(nodes, caplog):
    home, one, other = await home_first(nodes)
    async with connect(one, "worker") as worker, connect(other, "asker") as asker:
        await (load := Load(worker)).ask(asker)
        await until(lambda: worker._line.number == asker._line.number == 2, PATIENCE)
        assert await load.end() == {(1,)}
        assert [(bus._line._url.port, bus._line.number) for bus in (worker, asker)] == [(home.port, 2)] * 2
    assert not [record for record in caplog.records if record.levelname != "INFO"]


async def test_agents_stay_if_they_have_an_inbox_or_distrust_the_certificate(nodes):
    _, one, other = await home_first(nodes)
    async with connect(one, "worker") as worker, connect(other, "asker", ca_file=other.ca) as asker:
        await worker.subscribe(flowbus.INBOX)
        invited = [invitations_of(bus) for bus in (worker, asker)]
        sent = sent_by(asker)
        await (load := Load(worker)).ask(asker)
        await until(lambda: min(map(len, invited)) > 1, PATIENCE)
        assert await load.end() == {(1,)}
        assert any(op["op"] == "renew" for op in sent)
        assert worker._line.number == asker._line.number == 1


async def test_a_worker_keeps_its_running_tasks_if_the_node_is_killed_during_the_move(nodes):
    home, one, other = await home_first(nodes)
    async with connect(one, "worker") as worker, connect(other, "asker", learn_addresses=False) as asker:
        invited = invitations_of(asker)

        def kill():
            worker._line.on_disconnect.remove(kill)
            os.killpg(home.child.process.pid, signal.SIGKILL)

        worker._line.on_disconnect.append(kill)
        await (load := Load(worker)).ask(asker)
        await until(lambda: worker._line.number > 1, PATIENCE)
        assert worker._line._url.port != home.port
        # A failover may count an attempt that no worker has begun.
        assert {len(attempts) for attempts in await load.end()} == {1}
        assert invited == []
