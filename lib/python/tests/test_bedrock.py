"""The answers of Bedrock are counted exactly."""

import base64
import json
import struct
import zlib
from pathlib import Path

import httpx
import pytest

from flowbus._tasks.models.answer_parser import AnswerParser
from flowbus._tasks.models.paid_request import read_request

CASES = json.loads((Path(__file__).parents[3] / "test/support/bedrock-streams.json").read_text("utf-8"))
AWS_EVENTS = {"content-type": "application/vnd.amazon.eventstream"}


def message_of(name, content):
    def text(name, value):
        return bytes([len(name), *name.encode(), 7, 0, len(value), *value.encode()])

    def checked(part):
        return part + struct.pack(">I", zlib.crc32(part))

    kind = "exception" if name.endswith("Exception") else "event"
    headers = b"\x01n\x04\x00\x00\x00\x07" + text(f":{kind}-type", name) + text(":message-type", kind)
    payload = json.dumps(content).encode()
    if name == "chunk":
        payload = json.dumps({"bytes": base64.b64encode(payload).decode()}).encode()
    return checked(checked(struct.pack(">II", 16 + len(headers + payload), len(headers))) + headers + payload)


def parsed(api, headers, parts, holding="unknown"):
    request = read_request(httpx.Request("POST", f"/model/m/{api}", content=b'{"messages":[]}'))
    parser = AnswerParser(request, headers, holding)
    for part in parts:
        parser.feed(part, 10_000)
    parser.end()
    return parser


@pytest.mark.parametrize("case", CASES, ids=lambda case: case["title"])
def test_a_stream_is_read_whole_or_byte_by_byte(case):
    messages = [message_of(*event) for event in case["events"]]
    stream = b"".join(messages)
    for parts in [stream], [bytes([byte]) for byte in stream]:
        parser = parsed(case["api"], AWS_EVENTS, parts)
        assert parser.usage() == (case["usage"] and {"model": "m", **case["usage"]})
        assert parser.deliverable == sum(map(len, messages[: case["passes"]]))
        assert parser.is_broken == ("isBroken" in case)
        assert (parser.refusal and parser.refusal.status) == case.get("status")
        assert parser.error == (case.get("status") and messages[-1])


def test_an_answer_that_is_no_stream_of_aws_after_all_is_estimated_and_passed_on():
    parser = parsed("converse-stream", AWS_EVENTS, [b"x" * 40], "nothing")
    assert (parser.is_broken, parser.deliverable, parser.usage()["output"]) == (False, 40, 10)


def test_an_answer_that_is_no_stream_has_its_counts_in_headers():
    headers = {"x-amzn-bedrock-input-token-count": "7", "x-amzn-bedrock-output-token-count": "9"}
    assert parsed("invoke", headers, [b'{"generation":"So."}']).usage() == {
        "model": "m",
        "input": 7,
        "output": 9,
    }
