"""A whole answer as a stream."""

import json
import subprocess

import httpx
import openai
import pytest
from support import CHECKOUT

from flowbus._tasks.models.as_stream import as_stream, can_stream
from flowbus._tasks.models.paid_request import read_request

CONVERT = """
import { asStream } from './dist/lib/client/tasks/models/as-stream.js';
import { ANSWERS } from './dist/test/support/whole-answers.js';
const cases = {};
for (const [name, [answer, path, streamPath = path]] of Object.entries(ANSWERS)) {
  const paths = [path, streamPath.split('?')[0]];
  const wanted = `${paths[1].split(/[/:]/).at(-1)} true`;
  const { type, body } = asStream(wanted, Buffer.from(JSON.stringify(answer)));
  cases[name] = { answer, paths, type, stream: Buffer.from(body).toString() };
}
console.log(JSON.stringify(cases));
"""


@pytest.fixture(scope="module")
def cases():
    return json.loads(subprocess.check_output(["node", "--input-type=module", "-e", CONVERT], cwd=CHECKOUT))


def client_of(answer):
    def serve(request):
        wanted = read_request(request).format
        kind, body = as_stream(wanted, json.dumps(answer).encode())
        return httpx.Response(200, headers={"content-type": kind}, content=body)

    http = httpx.Client(transport=httpx.MockTransport(serve))
    return openai.OpenAI(api_key="k", base_url="http://model.invalid", http_client=http)


def plain(value):
    """Drops the nulls and indexes, which the client adds."""
    if isinstance(value, dict):
        return {key: plain(each) for key, each in value.items() if each is not None and key != "index"}
    return list(map(plain, value)) if isinstance(value, list) else value


def lines_of(stream):
    lines = (line.partition("{") for line in stream.split("\n"))
    return [(start, rest and json.loads(brace + rest)) for start, brace, rest in lines]


def test_the_events_equal_those_of_typescript(cases):
    for case in cases.values():
        stored, wanted = (
            read_request(httpx.Request("POST", path, json={"model": "m", "stream": stream})).format
            for path, stream in zip(case["paths"], (False, True), strict=True)
        )
        assert can_stream(stored, wanted)
        assert not can_stream(wanted, stored)
        assert not can_stream("embeddings False", wanted)
        kind, body = as_stream(wanted, json.dumps(case["answer"], indent=2).encode())
        assert (kind, lines_of(body.decode())) == (case["type"], lines_of(case["stream"]))


@pytest.mark.parametrize("name", ["chat", "choices"])
def test_openai_gets_the_completion(cases, name):
    answer = cases[name]["answer"]
    with client_of(answer).chat.completions.stream(model="m", messages=[]) as stream:
        deltas = [event.delta for event in stream if event.type == "content.delta"]
        assert deltas == [choice["message"]["content"] for choice in answer["choices"]]
        assert plain(stream.get_final_completion().to_dict()) == plain(answer)


def test_openai_gets_the_response(cases):
    answer = cases["response"]["answer"]
    _, message, call = answer["output"]
    with client_of(answer).responses.stream(model="m", input="") as stream:
        deltas = [getattr(event, "snapshot", event.delta) for event in stream if hasattr(event, "delta")]
        assert deltas == ["Hm.", "So.", message["content"][0]["text"], call["arguments"]]
        assert plain(stream.get_final_response().to_dict()) == plain(answer)
