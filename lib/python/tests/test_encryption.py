"""`encryption_key`: the format, what the broker gets to see, and agents of both languages with one key."""

import base64
import subprocess
import urllib.request

import pytest
from support import CHECKOUT, Broker, until, until_sync

import flowbus
from flowbus._ground.encryption import Keyring

OLD, NEW = (base64.b64encode(bytes([n]) * 32).decode() for n in (1, 2))
VALUES = ["sécret", {"secret": [1, None]}, b"\xffsecret", "", "secret " * 40_000]


def test_the_vector_of_the_manual_decrypts_only_unchanged_and_in_its_context():
    page = (CHECKOUT / "docs/implementers/protocol.md").read_text("utf-8")
    block = page.partition("A test vector:\n\n```text\n")[2].partition("```")[0]
    keys, sealed = Keyring(block.split()[1]), bytes.fromhex(block.partition("encrypted")[2])

    def read(payload, context="lab lab.results"):
        return keys.decrypt(flowbus.Content("bytes", payload), context).data

    assert read(sealed) == {"patient": 7}
    changed = [sealed[:at] + bytes([sealed[at] ^ 1]) + sealed[at + 1 :] for at in range(8, len(sealed))]
    cut = [sealed[:at] for at in range(8, len(sealed))]
    for arguments in [(sealed, "lab other"), (sealed, "other lab.results"), *zip(changed + cut)]:
        with pytest.raises(flowbus.FlowbusError, match="CANNOT_DECRYPT"):
            read(*arguments)


@pytest.mark.parametrize(
    "key",
    [None, "", [], "plain", ["plain"], [OLD, "plain"], OLD[4:], f"é{OLD}", bytes(31), 7, [OLD] * 17, [None]],
)
def test_a_wrong_key_is_refused_and_not_quoted(key):
    with pytest.raises(flowbus.BadValue, match="encryption_key") as caught:
        flowbus.connect(encryption_key=key)
    assert OLD[8:20] not in str(caught.value)


def test_a_key_with_a_byte_order_mark_is_refused_with_the_remedy():
    with pytest.raises(flowbus.FlowbusError, match=r"BAD_OPTION.*byte order mark.*utf-8-sig"):
        flowbus.connect(encryption_key=f"\ufeff{OLD}")


async def test_only_holders_of_the_key_read_a_message(url, name):
    async with (
        flowbus.connect(url, encryption_key=OLD) as old,
        flowbus.connect(url, encryption_key=[NEW, base64.b64decode(OLD)]) as new,
        flowbus.connect(url, encryption_key=["plain", f"{OLD}\r\n"]) as moving,
        flowbus.connect(url) as keyless,
    ):
        await old.publish(name, "secret", retain=True)
        for bus in (old, new, moving):
            message = await until(lambda bus=bus: bus.last(name))
            assert (message.data, message.encrypted) == ("secret", True)
        with pytest.raises(flowbus.FlowbusError, match=r"CANNOT_DECRYPT.*encryption_key"):
            (await until(lambda: keyless.last(name))).text()

        messages = await old.subscribe(f"{name}.live")
        await new.publish(f"{name}.live", "secret")
        with pytest.raises(flowbus.FlowbusError, match=r"CANNOT_DECRYPT.*needs the key"):
            (await messages.next()).json()
        await moving.publish(f"{name}.live", "open")
        message = await messages.next()
        assert (message.data, message.encrypted) == ("open", False)

        jobs = await new.subscribe(flowbus.capability(name))
        await old.send(flowbus.capability(name), "secret", assured=True)
        assert (await jobs.next()).data == "secret"

        async def is_cleared():
            return await old.last(name) is None

        await old.publish(name, "", retain=True)
        await until(is_cleared)


async def test_a_task_without_its_key_fails_and_runs_again_with_it(url, name):
    async with flowbus.connect(url, encryption_key=[NEW, OLD]) as asker:
        async with flowbus.connect(url, encryption_key=OLD) as worker:
            worker.work(name)(lambda task: task.data)
            task = await asker.task(flowbus.capability(name), "secret")
            with pytest.raises(flowbus.FlowbusError, match=r"TASK_FAILED.*CANNOT_DECRYPT"):
                await task.result()
            assert "CANNOT_DECRYPT" in task.record.error["message"]
        async with flowbus.connect(url, encryption_key=[OLD, NEW]) as worker, flowbus.connect(url) as keyless:
            worker.work(name, allow_plain=True)(lambda task: task.data)
            await task.retry()
            assert (await task.result()).data == "secret"
            with pytest.raises(flowbus.FlowbusError, match="CANNOT_DECRYPT"):
                await (await keyless.task(flowbus.capability(name), "open")).result()


async def test_an_agent_with_a_derived_name_encrypts_under_that_name(start_broker, tmp_path):
    (tmp_path / "secret").write_text("s" * 32)
    secret = ["--auth-secret-file", tmp_path / "secret"]
    command = ["node", CHECKOUT / "ops/flowbus.js", "token", "ocr", "--send-agent", "*", *secret]
    token = subprocess.check_output(command, text=True)
    url = start_broker(*secret, "--many-agents").url
    async with flowbus.connect(url, agent_id="one", token=token.strip(), encryption_key=OLD) as bus:
        assert bus.agent_id.startswith("one~")
        bus.work()(lambda task: task.data)
        assert (await (await bus.task(bus.agent_id, "secret")).result()).data == "secret"


async def test_a_payload_that_cannot_be_read_leaves_no_plain_stack(url, name):
    def read(task):
        try:
            raise KeyError("hush-hush")
        except KeyError:
            return task.data

    async def letters():
        with urllib.request.urlopen(f"{url.replace('ws', 'http')}/v1/dead-letters") as answer:
            text = answer.read().decode()
        return text if f'"topic":"{name}.jobs"' in text else None

    async with (
        flowbus.connect(url, encryption_key=NEW) as asker,
        flowbus.connect(url, encryption_key=OLD) as worker,
    ):
        worker.work(name)(read)
        await worker.subscribe(f"{name}.jobs", read, group=name, max_attempts=1)
        await asker.publish(f"{name}.jobs", "secret", assured=True)
        task = await asker.task(flowbus.capability(name), "secret", wait_for_worker=True)
        with pytest.raises(flowbus.FlowbusError, match="CANNOT_DECRYPT") as caught:
            await task.result()
        # The asker lacks the worker's key, so it reads only what the broker reads.
        assert "hush-hush" not in str(caught.value.__cause__)
        assert "hush-hush" not in await until(letters)


async def test_a_plain_answer_counts_only_for_a_plain_question(url, name):
    async def pay(task):
        return [await task.ask("Pay?", plain=True), await task.ask("Really?")]

    async with (
        flowbus.connect(url, encryption_key=OLD, owner=name) as bus,
        flowbus.connect(url, owner=name) as keyless,
    ):
        bus.work(name, durable=True)(pay)
        task = await bus.task(flowbus.capability(name), "secret", wait_for_worker=True)
        seen = await keyless.find_task(flowbus.capability(name), task.id)
        asked = []
        async for step in task:
            asked += [step.data] if step.kind == "question" else []
            if step.kind == "question" and not step.encrypted:
                await seen.answer("yes", question=step.n)
            elif step.kind == "question":
                # The broker cannot tell whether large bytes are encrypted, so the worker must.
                await seen.answer(bytes(100_000), question=step.n)
        with pytest.raises(flowbus.FlowbusError, match=r"TASK_FAILED.*the answer from \S+ is not"):
            await task.result()
        assert asked == ["Pay?", "Really?"]


def test_the_broker_stores_nothing_readable_of_a_blocking_bus(cleanup, tmp_path):
    broker = cleanup.enter_context(Broker(tmp_path))

    def letters():
        with urllib.request.urlopen(f"{broker.url.replace('ws', 'http')}/v1/dead-letters") as answer:
            return answer.read().decode()

    with flowbus.sync.connect(broker.url, encryption_key=OLD) as bus:

        def fail(job):
            raise ValueError(job.data * 500)

        bus.work("fail")(fail)
        bus.subscribe("jobs", fail, group="failing", max_attempts=1)

        @bus.work("parent")
        def parent(task):
            task.progress(task.data)
            task.write(task.ask(task.data))
            return task.subtask(flowbus.capability("fail"), task.data).result()

        bus.publish("jobs", "hush-hush", assured=True)
        task = bus.task(flowbus.capability("parent"), "hush-hush", on_question=lambda step: step.data)
        with pytest.raises(flowbus.FlowbusError, match="ValueError: hush-hush"):
            task.result()
        until_sync(lambda: '"topic":"jobs"' in letters())
    broker.stop()
    stored = b"".join(path.read_bytes() for path in tmp_path.rglob("*") if path.is_file())
    assert b"\xf5fbenc" in stored and b"encrypted:" in stored
    assert b"hush-hush" not in stored


# This agent encrypts with the old key, and the Python agents with the new one.
TYPESCRIPT = """
    import assert from 'node:assert/strict';
    import { connect } from 'flowbus';

    const [name, ...encryptionKey] = process.argv.slice(1);
    const agent = await connect(process.env.FLOWBUS_URL, { agentId: `ts-${name}`, encryptionKey });
    const valueOf = (got) => {
      assert.ok(got.encrypted);
      if (got.text() === 'fail') throw new Error('secret of TypeScript');
      if (got.encoding === 'bytes') return Buffer.from(got.payload);
      return got.encoding === 'json' ? got.json() : got.text();
    };
"""

TYPESCRIPT_SERVER = f"""{TYPESCRIPT}
    agent.on('error', () => {{}});
    agent.on('message', valueOf);
    await agent.subscribe(`${{name}}.ping`, (msg) => void agent.publish(`${{name}}.pong`, valueOf(msg)));
    await agent.work(name, async (task) => {{
      const value = valueOf(task);
      await task.progress({{ stage: 1 }});
      await task.write(await task.ask('why?'));
      return value;
    }});
    console.log('ready');
"""

TYPESCRIPT_CLIENT = f"""{TYPESCRIPT}
    const to = {{ capability: name }};
    const onQuestion = (question) => `${{valueOf(question)}} because`;
    for (const value of ['sécret', {{ secret: [1] }}, Buffer.from([255, 1]), 'secret '.repeat(40_000)]) {{
      const same = (got) => assert.deepEqual(valueOf(got), value);
      same(await agent.request(`py-${{name}}`, value));
      const task = await agent.task(to, value, {{ onQuestion, waitForWorker: true }});
      same(await task.result());
      let text = '';
      for await (const step of task) if (step.kind === 'text') text += step.text;
      assert.equal(text, 'why? because');
    }}
    await assert.rejects(agent.request(`py-${{name}}`, 'fail'), /secret of Python/);
    await assert.rejects((await agent.task(to, 'fail')).result(), /secret of Python/);
    await agent.close();
"""


async def test_python_asks_typescript_while_the_key_changes(url, name, run_typescript):
    await run_typescript(TYPESCRIPT_SERVER, url, name, OLD, NEW).line("ready")
    to = flowbus.capability(name)
    async with flowbus.connect(url, encryption_key=[NEW, OLD]) as bus:
        pongs = await bus.subscribe(f"{name}.pong")
        for value in VALUES:
            await bus.publish(f"{name}.ping", value)
            task = await bus.task(to, value, on_question=lambda question: f"{question.data} because")
            for got in (await pongs.next(), await bus.request(f"ts-{name}", value), await task.result()):
                assert (got.data, got.encrypted) == (value, True)
            steps = [step.data async for step in task if step.kind in ("progress", "text")]
            assert steps == [{"stage": 1}, "why? because"]
        with pytest.raises(flowbus.FlowbusError, match=r"HANDLER_FAILED.*secret of TypeScript"):
            await bus.request(f"ts-{name}", "fail")
        with pytest.raises(flowbus.FlowbusError, match=r"TASK_FAILED.*secret of TypeScript"):
            await (await bus.task(to, "fail")).result()


async def test_typescript_asks_python_while_the_key_changes(url, name, run_typescript):
    def value_of(got):
        assert got.encrypted
        if got.data == "fail":
            raise ValueError("secret of Python")
        return got.data

    async with flowbus.connect(url, agent_id=f"py-{name}", encryption_key=[NEW, OLD]) as bus:
        bus.on_message(value_of)

        @bus.work(name)
        async def work(task):
            value = value_of(task)
            await task.write(await task.ask("why?"))
            return value

        assert await run_typescript(TYPESCRIPT_CLIENT, url, name, OLD, NEW).exit_code() == 0


async def test_a_plain_handler_finds_its_subtask_after_a_rotation(url, name):
    child, runs = flowbus.capability(f"{name}-child"), []

    async def parent(task):
        await (await task.subtask(child, "x")).result()

    async def failing(task):
        await parent(task)
        raise RuntimeError("Once more.")

    async with flowbus.connect(url, encryption_key=[OLD, NEW]) as asker:
        asker.work(f"{name}-child")(lambda task: runs.append(task.id))
        async with flowbus.connect(url, encryption_key=OLD) as old:
            old.work(name)(failing)
            task = await asker.task(flowbus.capability(name), "")
            with pytest.raises(flowbus.FlowbusError, match="Once more"):
                await task.result()
        async with flowbus.connect(url, encryption_key=[NEW, OLD]) as new:
            new.work(name)(parent)
            await task.retry()
            await task.result()
    assert len(runs) == 1
