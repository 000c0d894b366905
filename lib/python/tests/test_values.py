"""Errors, payloads and options. These tests need no broker."""

import asyncio
import contextlib
import dataclasses
import decimal
import enum
import json
import pathlib
import pickle
import pydoc
import re
import uuid

import pytest
from support import CHECKOUT

import flowbus
from flowbus._connection.dial import Addresses, _parse, shown
from flowbus._errors import RETRIABLE, describe
from flowbus._ground import content as _content
from flowbus._ground.content import encode
from flowbus._ground.repeating import TEMPORARY
from flowbus._ground.schemas import encode_input


def manual() -> dict[str, bool]:
    """Whether each code that a client can meet is retriable."""
    page = re.sub(r"(?s)## Errors at start-up.*?\n## ", "", (CHECKOUT / "docs/errors.md").read_text("utf-8"))
    rows = re.findall(r"(?m)^\| ([A-Z_0-9]+) \|.*\|([^|]*)\|$", page)
    return {code: "retriable" in traits for code, traits in rows}


def test_the_retriable_codes_are_those_of_the_manual():
    assert RETRIABLE == {code for code, retriable in manual().items() if retriable}
    assert TEMPORARY <= RETRIABLE


def test_the_client_raises_only_codes_of_the_manual():
    source = "".join(path.read_text("utf-8") for path in (CHECKOUT / "lib/python/flowbus").rglob("*.py"))
    raised = set(re.findall(r'FlowbusError\(\s*"(\w+)"', source))
    assert "TIMEOUT" in raised
    assert raised <= {*manual(), "BAD_CONFIG"}  # Only the test broker raises this error of a start-up.


@pytest.mark.parametrize(
    ("code", "builtin"),
    [
        ("TIMEOUT", TimeoutError),
        ("CONNECT_FAILED", ConnectionError),
        ("BAD_OPTION", ValueError),
        ("BAD_OPTION", TypeError),
        ("OF_A_LATER_RELEASE", Exception),
    ],
)
def test_an_error_is_the_builtin_that_fits_also_after_pickling(code, builtin):
    error = pickle.loads(pickle.dumps(flowbus.FlowbusError(code, "It broke.")))
    assert isinstance(error, builtin)
    assert isinstance(error, flowbus.FlowbusError)
    assert (error.code, error.message, str(error)) == (code, "It broke.", f"{code}: It broke.")


@dataclasses.dataclass
class Box:
    inside: object


def circle() -> Box:
    box = Box(None)
    box.inside = [box]
    return box


@pytest.mark.parametrize(
    "value",
    [float("nan"), [float("inf")], {1}, circle(), [b"x"], Box, {(1, 2): 3}, Box([{1: 2}]), {None: 1}],
    ids=range(9),
)
def test_a_value_that_json_cannot_hold_is_refused(value):
    with pytest.raises(flowbus.BadValue, match="BAD_OPTION"):
        encode(value)


def test_a_nan_is_refused_also_where_pydantic_would_write_none():
    import pydantic

    class Scores(pydantic.BaseModel):
        by_name: dict

    scores = {"ann": float("nan")}
    with pytest.raises(flowbus.BadValue):
        encode(Scores(by_name=scores))
    with pytest.raises(flowbus.BadValue):
        encode_input(flowbus.capability("rank", input=dict), scores)


def test_keys_may_look_like_numbers_or_be_numbers_of_a_declared_type():
    assert encode({"1": {"true": None}}).text() == '{"1":{"true":null}}'
    assert encode_input(flowbus.capability("rank", input=dict[int, int]), {1: 2}).text() == '{"1":2}'


def test_dataclasses_and_models_become_json_also_nested():
    import datetime

    import pydantic

    class Page(pydantic.BaseModel):
        day: datetime.date

    content = encode({"all": [Box(Page(day=datetime.date(2026, 1, 2))), Box(Box("ü"))]})
    assert content.text() == '{"all":[{"inside":{"day":"2026-01-02"}},{"inside":{"inside":"ü"}}]}'
    assert encode(Box(datetime.datetime(2026, 1, 2, 3))).text() == '{"inside":"2026-01-02T03:00:00"}'


def test_a_model_goes_out_under_the_names_that_it_is_read_by():
    import pydantic

    class Cleanup(pydantic.BaseModel):
        dry_run: bool = pydantic.Field(False, alias="dryRun")

    @pydantic.dataclasses.dataclass
    class Order:
        first_step: Cleanup = pydantic.Field(alias="firstStep")

    assert Cleanup.model_validate(encode(Cleanup(dryRun=True)).data).dry_run
    assert encode(Order(firstStep=Cleanup(dryRun=True))).data == {"firstStep": {"dryRun": True}}


class Verdict(enum.Enum):
    APPROVE = "approve"


class Int64:
    """The part of numpy's interface that its scalars and arrays share."""

    dtype = "int64"

    def tolist(self):
        return 7


@pytest.mark.parametrize(
    ("value", "written"),
    [
        (uuid.UUID(int=1), "00000000-0000-0000-0000-000000000001"),
        (decimal.Decimal("1.10"), "1.10"),
        (Verdict.APPROVE, "approve"),
        (pathlib.PurePosixPath("a/b"), "a/b"),
    ],
)
def test_common_types_become_json_as_values_and_as_keys(value, written):
    assert encode([value]).data == [written]
    assert encode(Box([{value: value}])).data == {"inside": [{written: written}]}


def test_a_number_of_numpy_becomes_a_number():
    assert encode([Int64()]).data == [7]


def test_text_that_is_cut_inside_a_character_goes_out_as_from_javascript():
    assert encode("a\ud83d").data == "a\ufffd"
    assert encode("\ud83d\ude00").data == "\U0001f600"
    assert encode(["a\ud83d"]).payload == b'["a\\ud83d"]'


def test_an_exception_group_is_described_by_its_members():
    from exceptiongroup import ExceptionGroup

    inner = ExceptionGroup("inner", [KeyError("page")])
    assert describe(ExceptionGroup("outer", [ValueError("no"), inner])) == "ValueError: no; KeyError: 'page'"


def test_a_forgotten_await_is_named():
    with contextlib.closing(asyncio.sleep(0)) as call, pytest.raises(flowbus.BadValue, match="an await"):
        encode({"answer": call})


@pytest.mark.parametrize(
    "options",
    [
        {"url": "http://127.0.0.1:1"},
        {"url": "ws://127.0.0.1:port"},
        {"url": []},
        {"url": 8081},
        {"agent_id": "a.b"},
        {"agent_id": ""},
        {"capabilities": "ocr"},
        {"metadata": [1]},
        {"priority": "urgent"},
        {"token": b"secret"},
        {"ca_file": "no-such.pem"},
        {"ssl": True},
        {"connect_timeout": "5"},
        {"wait_for_broker": float("nan")},
        {"heartbeat_interval": 15_000},
    ],
    ids=str,
)
def test_a_wrong_option_is_named_at_the_call(options):
    with pytest.raises(flowbus.BadValue, match=next(iter(options))) as refused:
        flowbus.connect(**options)
    assert "secret" not in str(refused.value)


@pytest.mark.parametrize(
    ("own", "announced", "is_taken"),
    [
        ("ws://a.test", "wss://b.test", True),
        ("ws://a.test:1", "ws://a.test:2", True),
        ("ws://127.0.0.1:1", "ws://localhost:2", True),
        ("ws://a.test", "ws://b.test", False),
        ("ws://a.test", "ws://127.0.0.1:2", False),
        ("wss://a.test", "ws://a.test:2", False),
        ("wss://127.0.0.1:1", "ws://127.0.0.1:2", False),
        ("ws://a.test", "wss://user@b.test", False),
        ("ws://a.test", "https://b.test", False),
    ],
)
def test_an_announced_address_is_taken_only_where_the_token_is_safe(own, announced, is_taken):
    addresses = Addresses(own)
    addresses.learn([announced], _parse(own))
    assert [shown(url) for url in addresses.all()] == [own, announced][: 1 + is_taken]


@pytest.mark.parametrize("bus", [flowbus.Bus, flowbus.sync.Bus])
@pytest.mark.parametrize(
    ("method", "option"), [("task", "deadline"), ("subscribe", "group"), ("on", "group")]
)
def test_help_shows_the_name_and_the_options_of_a_method(bus, method, option):
    text = pydoc.render_doc(getattr(bus, method), renderer=pydoc.plaintext)
    signature, _, rest = text.partition(f"{method}(")[2].partition("Args:")
    assert f"{option}: " in signature
    assert f"{option}: " in rest


@dataclasses.dataclass
class Document:
    text: str


EVERY_CHARACTER = "".join(map(chr, (*range(0xD800), *range(0xE000, 0x10100))))


@pytest.mark.parametrize(
    "text", [EVERY_CHARACTER, '\\n\n\\\\"\\u0000' * 1000, "é" * 5000 + "\ud83d"], ids=len
)
def test_a_long_text_has_the_bytes_that_json_writes(text):
    key = uuid.UUID(int=1)
    for value, plain in [
        ({"a": text, text: [1.5, None, (text[::-1], "short")]},) * 2,
        ([text[:4096]] * 100,) * 2,
        ([Document(text), {key: text}], [{"text": text}, {str(key): text}]),
    ]:
        written = json.dumps(plain, ensure_ascii=False, separators=(",", ":"))
        assert encode(value).payload == written.encode(errors="backslashreplace")


def test_a_long_text_passes_by_the_slow_encoder(monkeypatch):
    sizes, write = [], _content._encoder.encode
    monkeypatch.setattr(
        _content._encoder, "encode", lambda value: sizes.append(len(text := write(value))) or text
    )
    assert json.loads(encode({"files": [Document("é\n" * 5000)]}).payload) == {
        "files": [{"text": "é\n" * 5000}]
    }
    assert 0 < sum(sizes) < 100
