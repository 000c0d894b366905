"""The spans of the real OpenTelemetry SDK. A process has one provider for life, so each test runs scripts."""

import inspect
import json

PYTHON = """
import asyncio, contextlib, json, sys, flowbus
from flowbus import capability
from opentelemetry import trace
from opentelemetry.sdk.trace import SpanProcessor, TracerProvider

class Printer(SpanProcessor):
    def on_end(self, span):
        sys.stdout.write(json.dumps({
            "name": span.name, "kind": span.kind.name, "status": span.status.status_code.name,
            "attributes": dict(span.attributes), "events": [each.name for each in span.events],
            "trace": f"{span.context.trace_id:032x}", "id": f"{span.context.span_id:016x}",
            "parent": span.parent and f"{span.parent.span_id:016x}",
            "links": [f"{each.context.span_id:016x}" for each in span.links],
        }) + "\\n")

provider = TracerProvider()
provider.add_span_processor(Printer())
own_span = trace.get_tracer("test").start_as_current_span
"""

# Both programs do the same. The one that is told to go submits a task to the other, which calls back.
PYTHON_PEER = """
import httpx
me, peer, model = sys.argv[1:]
trace.set_tracer_provider(provider)

async def main():
    async with flowbus.connect() as bus:
        tries = []

        def flaky():
            tries.append(1)
            if len(tries) == 1:
                raise flowbus.FlowbusError("TIMEOUT", "Too slow.")

        async def search():
            with own_span("database"):
                await asyncio.sleep(0)

        async def tell(asker):
            await bus.request(asker, "ping")
            await bus.send(asker, "note")
            await bus.send(capability(f"{peer}-inner"), "note")
            await bus.publish(f"{peer}.job", {"page": 7}, assured=True, id="job")
            with contextlib.suppress(flowbus.FlowbusError):
                await bus.request("nobody", "ping")

        @bus.work(f"{me}-outer", durable=True, suspend_after=0)
        async def outer(task):
            await task.step("flaky", flaky, retry=2, backoff=0)
            await task.tool("search", {}, search)
            await task.step("tell", tell, task.sender)
            body = {"model": "gpt", "messages": [{"role": "user", "content": "Hi"}]}
            await task.http_client(httpx).post(model, json=body)
            await task.ask("Go on?")
            await task.step("inner", inner_result, task)

        async def inner_result(task):
            await (await task.subtask(capability(f"{peer}-inner"), "x", id="inner")).result()

        @bus.work(f"{me}-inner", durable=True)
        def inner(task):
            task.step("count", lambda: task.add_usage("local", input=3, output=4))
            task.http_client(httpx).post(model, json={"model": "refused", "messages": []})

        async def job(message):
            if message.attempt == 1:
                await message.nack("Not yet.")
            else:
                sys.stdout.write("handled\\n")

        await bus.subscribe(flowbus.INBOX, lambda message: "pong")
        await bus.subscribe(f"{me}.*", job, group="readers")
        while not await bus.agents(capability=f"{me}-inner"):
            await asyncio.sleep(0.01)
        print("ready")
        while await asyncio.to_thread(input) == "go":
            with own_span("root"):
                task = await bus.task(capability(f"{peer}-outer"), "x", id="outer", wait_for_worker=True)
            while not (await task.refresh()).suspended:
                await asyncio.sleep(0.01)
            await task.answer("yes")
            await task.result()
            sys.stdout.write("done\\n")
        await bus.drain()

asyncio.run(main())
"""

TYPESCRIPT_PEER = """
import { createInterface } from 'node:readline';
import { setTimeout as sleep } from 'node:timers/promises';
import * as api from '@opentelemetry/api';
import { NodeTracerProvider } from '@opentelemetry/sdk-trace-node';
import { connect, FlowbusError } from 'flowbus';

const onEnd = (span) => console.log(JSON.stringify({
  name: span.name, kind: api.SpanKind[span.kind], status: api.SpanStatusCode[span.status.code],
  attributes: span.attributes, events: span.events.map((each) => each.name),
  trace: span.spanContext().traceId, id: span.spanContext().spanId,
  parent: span.parentSpanContext?.spanId ?? null, links: span.links.map((each) => each.context.spanId),
}));
new NodeTracerProvider({ spanProcessors: [{ onStart() {}, onEnd }] }).register();
const ownSpan = (name, work) =>
  api.trace.getTracer('test').startActiveSpan(name, (span) => work().finally(() => span.end()));
const [me, peer, model] = process.argv.slice(1);
const bus = await connect(process.env.FLOWBUS_URL, { openTelemetry: api });
const post = async (task, body) =>
  (await task.fetch(model, { method: 'POST', body: JSON.stringify(body) })).text();
let tries = 0;

await bus.work(`${me}-outer`, async (task) => {
  await task.step('flaky', () => {
    if (++tries === 1) throw new FlowbusError('TIMEOUT', 'Too slow.');
  }, { retry: { maxAttempts: 2 } });
  await task.tool('search', {}, () => ownSpan('database', async () => {}));
  await task.step('tell', async () => {
    await bus.request(task.from, 'ping');
    await bus.send(task.from, 'note');
    await bus.sendTo({ capability: `${peer}-inner` }, 'note');
    await bus.publish(`${peer}.job`, { page: 7 }, { assured: true, messageId: 'job' });
    await bus.request('nobody', 'ping').catch(() => {});
  });
  await post(task, { model: 'gpt', messages: [{ role: 'user', content: 'Hi' }] });
  await task.ask('Go on?');
  await task.step('inner', async () => {
    await (await task.subtask({ capability: `${peer}-inner` }, 'x', { id: 'inner' })).result();
  });
}, { durable: true, suspendAfter: 0 });

await bus.work(`${me}-inner`, async (task) => {
  await task.step('count', () => task.addUsage({ model: 'local', input: 3, output: 4 }));
  await post(task, { model: 'refused', messages: [] });
}, { durable: true });

bus.on('message', () => 'pong');
const job = (message) => (message.attempt === 1 ? message.nack('Not yet.') : console.log('handled'));
await bus.subscribe(`${me}.*`, job, { group: 'readers' });
console.log('ready');
for await (const line of createInterface(process.stdin)) {
  if (line !== 'go') break;
  const options = { id: 'outer', waitForWorker: true };
  const task = await ownSpan('root', () => bus.task({ capability: `${peer}-outer` }, 'x', options));
  for (; !task.suspended; await task.refresh()) await sleep(10);
  await task.answer('yes');
  await task.result();
  console.log('done');
}
await bus.drain();
await bus.close();
process.stdin.destroy();
"""

TRACE = """
root
  task _capability.peer-outer
    process _capability.peer-outer
      chat gpt
      execute_tool search
        database
      step
      step
        publish peer.job
          process peer.*
          process peer.* nack
        request _agent.*
          process _agent.*
        request _agent.nobody UNKNOWN_AGENT
        send _agent.*
          process _agent.*
        sendTo _capability.peer-inner
          process _agent.*
      step TIMEOUT
    process _capability.peer-outer
      step
        subtask _capability.peer-inner
          process _capability.peer-inner
            chat refused _OTHER
            step
              chat local
"""
RANDOM = ("messaging.message.conversation_id", "flowbus.task.address")


def spans_of(child):
    return [json.loads(line) for line in child.lines if line.startswith("{")]


def tree(spans, span, describe):
    """The lines of a span and of all below it. Siblings are sorted, because the clocks differ."""
    below = [each for each in spans if (each["trace"], each["parent"]) == (span["trace"], span["id"])]
    branches = sorted(tree(spans, each, describe) for each in below)
    return [describe(span), *(f"  {line}" for branch in branches for line in branch)]


def title(span):
    return f"{span['name']} {span['attributes'].get('error.type', '')}".strip()


async def test_one_trace_runs_through_both_languages_with_the_same_spans_in_both_directions(
    url, name, model, run_python, run_typescript
):
    names, chat = [f"{name}py", f"{name}ts"], f"{model.url}/v1/chat/completions"
    peers = [
        run_python(PYTHON + PYTHON_PEER, url, *names, chat),
        run_typescript(TYPESCRIPT_PEER, url, *reversed(names), chat),
    ]
    for peer in peers:
        await peer.line("ready")
    for peer in peers:
        model.control(faults=[None, {"status": 400}])
        peer.tell("go")
        await peer.line("done")
        await peer.line("handled")
    for peer in peers:
        peer.tell("end")
        assert (await peer.exit_code(), peer.errors) == (0, [])

    spans = [span for peer in peers for span in spans_of(peer)]
    text = json.dumps(spans)
    for own in {*names, *(span["attributes"].get("messaging.client.id", "peer") for span in spans)}:
        text = text.replace(own, "peer")
    spans = json.loads(text)
    titles = {span["id"]: title(span) for span in spans}

    def in_full(span):
        attributes = sorted((key, key in RANDOM or value) for key, value in span["attributes"].items())
        links = [titles[each] for each in span["links"]]
        return str([span["name"], span["kind"], span["status"], span["events"], links, attributes])

    from_python, from_typescript = (span for span in spans if span["parent"] is None)
    assert tree(spans, from_python, title) == TRACE.strip().splitlines()
    assert tree(spans, from_typescript, in_full) == tree(spans, from_python, in_full)


async def run(run_python, url, name, body, *, has_provider=True):
    """Runs `body` with a blocking `bus`, and returns its spans. The provider is set after `connect`."""
    start = "name, bus = sys.argv[1], flowbus.sync.connect()\n"
    start += "trace.set_tracer_provider(provider)\n" if has_provider else ""
    script = run_python(f"{PYTHON}{start}{inspect.cleandoc(body)}\nbus.drain()", url, name)
    assert await script.exit_code() == 0
    return spans_of(script)


GIVEN = f"00-{'a' * 32}-{'b' * 16}-01"


async def test_a_given_traceparent_stays_unchanged_and_a_loop_continues_its_trace(url, name, run_python):
    body = f"""
        messages = bus.subscribe(name)
        bus.publish(name, 1, traceparent={GIVEN!r})
        for message in messages:
            assert message.traceparent == {GIVEN!r}
            bus.publish("onward", 2)
            break
    """
    [span] = await run(run_python, url, name, body)
    assert (span["name"], span["trace"], span["parent"]) == ("publish onward", "a" * 32, "b" * 16)


async def test_a_last_value_starts_a_trace_that_links_to_its_producer(url, name, run_python):
    body = """
        onward = bus.subscribe(f"{name}.onward")
        with own_span("root"):
            bus.publish(name, 1, retain=True)
            bus.subscribe(name, lambda _: bus.publish(f"{name}.onward", 2))
        onward.next()
    """
    spans = {span["name"]: span for span in await run(run_python, url, name, body)}
    consumer = spans[f"process {name}"]
    assert (consumer["parent"], consumer["links"]) == (None, [spans[f"publish {name}"]["id"]])
    assert spans[f"publish {name}.onward"]["parent"] == consumer["id"]


async def test_the_span_of_a_handler_says_why_it_ended(url, name, run_python):
    body = """
        @bus.work(name, timeout=1)
        async def work(task):
            await asyncio.sleep(3600 / task.data)

        for number in (0, 1):
            with contextlib.suppress(flowbus.FlowbusError):
                bus.task(capability(name), number).result()
    """
    spans = [span for span in await run(run_python, url, name, body) if span["kind"] == "CONSUMER"]
    assert [span["attributes"]["error.type"] for span in spans] == ["ZeroDivisionError", "TIMEOUT"]


async def test_a_trace_that_is_not_sampled_goes_on_without_spans(url, name, run_python):
    body = f"""
        onward = bus.subscribe(name + ".onward")
        bus.subscribe(name, lambda _: bus.publish(name + ".onward", 2))
        bus.publish(name, 1, traceparent="{GIVEN[:-1]}0")
        assert onward.next().traceparent.split("-")[1::2] == ["a" * 32, "00"]
    """
    assert await run(run_python, url, name, body) == []


async def test_a_bus_starts_no_trace_without_a_provider_or_when_told_not_to(url, name, run_python):
    body = """
        messages = bus.subscribe(name)
        bus.publish(name, 1)
        trace.set_tracer_provider(provider)
        flowbus.sync.connect(open_telemetry=False).publish(name, 2)
        assert messages.next().traceparent is messages.next().traceparent is None
    """
    assert await run(run_python, url, name, body, has_provider=False) == []


async def test_a_missing_opentelemetry_is_looked_for_once_and_not_at_the_import(url, run_python):
    source = """
        import sys

        class Missing:
            def find_spec(self, name, *_):
                if name == "opentelemetry":
                    print("looked")
                    raise ModuleNotFoundError(name)

        sys.meta_path.insert(0, Missing())
        import flowbus
        print("imported")
        for _ in range(2):
            flowbus.sync.connect().publish("untraced", 1)
    """
    script = run_python(source, url)
    assert (await script.exit_code(), script.lines) == (0, ["imported", "looked"])


async def test_a_span_processor_that_raises_neither_fails_nor_repeats_a_step(url, name, run_python):
    body = """
        def fail(*_, **__):
            raise KeyError("http.route")

        paid = []
        bus.work(name, durable=True)(lambda task: task.step("pay", paid.append, task.data, retry=2))
        for hook in ("on_end", "on_start"):
            setattr(Printer, hook, fail)
            bus.task(capability(name), hook).result()
        assert paid == ["on_end", "on_start"]
    """
    await run(run_python, url, name, body)


async def test_an_exporter_that_holds_up_the_bus_is_reported_once(url, name, run_python):
    body = """
        import logging, time
        logged = []
        logging.getLogger("flowbus").addFilter(logged.append)
        Printer.on_end = lambda *_: time.sleep(1.1)
        bus.publish(name, 1)
        bus.publish(name, 2)
        assert sum("BatchSpanProcessor" in each.getMessage() for each in logged) == 1
    """
    await run(run_python, url, name, body)


async def test_a_span_has_no_key_from_an_error_and_with_encryption_none_of_its_text(url, name, run_python):
    body = """
        def fail(task):
            raise RuntimeError("Failed.") from ValueError(task.data)

        Printer.on_end = lambda _, span: sys.stdout.write(span.to_json(None) + "\\n")
        encrypting = flowbus.sync.connect(encryption_key=bytes(range(32)))
        for each, data in [(bus, "/orders?api_key=SECRET"), (encrypting, "SECRET")]:
            each.work(each.agent_id)(lambda task: int(task.data) if task.id == "direct" else fail(task))
            for id in ("direct", "cause"):
                with contextlib.suppress(flowbus.FlowbusError):
                    each.task(capability(each.agent_id), data, id=id).result()
    """
    spans = [span for span in await run(run_python, url, name, body) if span["events"]]
    assert [span["attributes"]["error.type"] for span in spans] == ["ValueError", "RuntimeError"] * 2
    assert "/orders?api_key=***" in spans[0]["status"]["description"]
    assert "SECRET" not in json.dumps(spans)
