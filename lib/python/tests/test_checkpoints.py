"""What a checkpoint keeps of values and errors. These tests need no broker."""

import collections
import dataclasses
import datetime
import enum
import functools
import ipaddress
import json
import threading
import traceback
import urllib.error
import zoneinfo
from typing import Any, Generic, TypeVar

import httpx
import openai
import pydantic
import pytest
from pydantic import BaseModel, Field, PrivateAttr, SecretBytes, SecretStr

import flowbus
from flowbus._ground.content import Content
from flowbus._tasks.durable.checkpoints import decode_value, encode_error, encode_value, is_unstorable

KEY = "k3y-0f-the-user"
T = TypeVar("T")
BERLIN = zoneinfo.ZoneInfo("Europe/Berlin")


def opened(content):
    assert KEY.encode() not in content.payload
    return decode_value("s", Content("json", content.payload))


def again(value):
    return opened(encode_value("s", value))


def test_bytes_inside_a_value_open_as_typescript_stores_them():
    image = {"value": "UE5H", "$flowbusClass": "builtins:bytes"}
    assert json.loads(encode_value("s", [b"PNG"]).payload) == {"value": [image]}
    stored = json.dumps({"value": {"image": image | {"type": "Uint8Array"}}})
    assert opened(Content("json", stored.encode())) == {"image": b"PNG"}


def replayed(error):
    with pytest.raises(Exception) as caught:
        opened(encode_error(error))
    return caught.value


def test_a_class_of_flowbus_is_stored_by_its_public_name_which_each_release_finds():
    budget = flowbus.Budget(tokens=5)
    assert json.loads(encode_value("s", budget).payload)["value"]["$flowbusClass"] == "flowbus:Budget"
    assert again(budget) == budget
    assert json.loads(encode_error(flowbus.WorkerError()).payload)["error"]["name"] == "flowbus:WorkerError"


def test_a_class_of_flowbus_opens_under_the_name_of_a_file_that_has_moved():
    budget = {"$flowbusClass": "flowbus._usage:Budget", "fields": {"tokens": 5}}
    assert opened(Content("json", json.dumps({"value": budget}).encode())) == flowbus.Budget(tokens=5)
    for name in ("_errors:Timeout", "_handles:WorkerError", "_other_requests:RefusedRequest"):
        with pytest.raises(Exception) as caught:
            opened(Content("json", json.dumps({"error": {"name": f"flowbus.{name}"}}).encode()))
        assert type(caught.value).__name__ == name.partition(":")[2]


class Price(BaseModel, extra="allow"):
    amount: int
    dry_run: bool = Field(False, serialization_alias="dryRun")
    _seen: int = 0

    @pydantic.field_validator("amount")
    @classmethod
    def in_cents(cls, euros):
        return euros * 100


class Offer(Price):
    until: datetime.timedelta = datetime.timedelta(days=1, microseconds=1)
    link: pydantic.HttpUrl = pydantic.HttpUrl("https://example.test/a")


class Box(BaseModel, Generic[T], frozen=True):
    item: T


class Host(Price):
    address: ipaddress.IPv4Address
    _lock: Any = PrivateAttr(default_factory=threading.Lock)

    @functools.cached_property
    def handle(self):
        return object()


class Login(BaseModel):
    password: SecretStr = SecretStr("")
    more: tuple[SecretBytes, ...] = ()
    note: str = Field("", exclude=True)
    _token: str = ""


class Access(enum.Flag):
    READ = 1
    WRITE = 2


@dataclasses.dataclass
class Cart:
    items: list
    rate: dataclasses.InitVar[int]

    def __post_init__(self, rate):
        self.items.append("bag")
        self.total = rate * len(self.items)


@pydantic.dataclasses.dataclass(frozen=True, slots=True)
class Order:
    first_price: Price = Field(alias="firstPrice")


@pytest.mark.parametrize(
    "value",
    [
        Price(amount=5, dry_run=True, other=(1, b"x")),
        Box[Price](item=Offer(amount=1)),
        Box[list[int]](item=[1]),
        Box[int | None](item=None),
        Box(item=Access.READ | Access.WRITE),
        pydantic.RootModel[dict[int, Price]]({1: Price(amount=1)}),
        Cart(["tea"], 2),
        Order(firstPrice=Price(amount=1)),
        datetime.datetime(2030, 10, 27, 2, 30, fold=1, tzinfo=BERLIN),
        datetime.datetime(2030, 3, 31, 2, 30, tzinfo=BERLIN),
        Login(),
    ],
    ids=repr,
)
def test_a_value_comes_back_equal(value):
    got = again(value)
    assert got == value
    assert getattr(got, "__dict__", None) == getattr(value, "__dict__", None)
    assert getattr(got, "model_fields_set", None) == getattr(value, "model_fields_set", None)


def test_generic_arguments_and_private_attributes_last_and_helpers_are_made_anew():
    assert type(again(Box[list[int]](item=[1]))) is Box[list[int]]
    host = Host(amount=5, address="10.0.0.1")
    host._seen, _ = 3, host.handle
    got = again(host)
    assert (got.amount, got.address, got._seen, got._lock.locked()) == (500, host.address, 3, False)


class Tree(BaseModel):
    children: list["Tree"] = []
    _parent: Any = None

    def model_post_init(self, _):
        for child in self.children:
            child._parent = self


def test_links_to_a_parent_are_made_anew():
    got = again(Tree(children=[Tree(), Tree(children=[Tree()])]))
    assert [child._parent is got for child in got.children] == [True, True]


def test_an_empty_secret_is_stored():
    assert again(Login(more=[b""])) == Login(more=[b""])


def test_a_value_that_would_change_is_refused_and_a_replay_knows_the_refusal():
    hidden = Login()
    hidden._token = KEY
    for value in [
        Login(note=KEY),
        Box(item=hidden),
        SecretStr(KEY),
        Login(password=KEY),
        Login(more=[KEY.encode()]),
        Box(item=collections.Counter("a")),
        float("nan"),
    ]:
        with pytest.raises(flowbus.BadValue, match="cannot be stored") as caught:
            encode_value("s", value)
        assert is_unstorable(caught.value)
        assert is_unstorable(replayed(caught.value))
    assert not is_unstorable(flowbus.FlowbusError("BAD_OPTION", "Another."))


def test_a_deploy_may_remove_a_field_or_add_one_with_a_default():
    def stored_as(value, name):
        payload = encode_value("s", value).payload
        return Content("json", payload.replace(f":{type(value).__name__}".encode(), name))

    assert opened(stored_as(Offer(amount=1), b":Price")) == Price(amount=1)
    assert opened(stored_as(Price(amount=1), b":Offer")) == Offer(amount=1)
    with pytest.raises(flowbus.BadValue, match=r"Host\.address has no value"):
        opened(stored_as(Price(amount=1), b":Host"))


def test_what_0_2_0_has_stored_still_opens():
    model = {"$flowbusClass": f"{__name__}:Price", "value": {"amount": 1}}
    order = {"$flowbusClass": f"{__name__}:Order", "value": {"first_price": model}}
    assert opened(Content("json", data={"value": order})) == Order(firstPrice=Price(amount=1))
    error = {"name": "builtins:KeyError", "message": "'a'", "attributes": {"args": ["a"], "status": 1}}
    with pytest.raises(KeyError, match="a"):
        opened(Content("json", data={"error": error}))


class City(BaseModel):
    name: str


def client_of(status, body):
    transport = httpx.MockTransport(
        lambda _: httpx.Response(status, json=body, headers={"set-cookie": KEY, "x-request-id": "r1"})
    )
    return openai.OpenAI(api_key=KEY, max_retries=0, http_client=httpx.Client(transport=transport))


def test_a_parsed_answer_of_openai_goes_back_to_the_vendor_unchanged():
    message = {"role": "assistant", "content": '{"name":"Rome"}', "new": [1]}
    client = client_of(200, {"id": "a", "choices": [{"index": 0, "message": message}]})
    answer = client.chat.completions.parse(model="m", messages=[], response_format=City)
    got = again(answer)
    assert (got, got._request_id, got.choices[0].message.parsed) == (answer, "r1", City(name="Rome"))
    first, second = (json.dumps(each.to_dict(warnings=False)) for each in (answer, got))
    assert first == second


def test_an_error_keeps_its_status_its_cause_and_its_traceback():
    def ask_vendor():
        try:
            client_of(429, {"error": {"code": "slow"}}).models.list()
        except openai.APIError as cause:
            raise LookupError("No models.") from cause

    with pytest.raises(LookupError) as caught:
        ask_vendor()
    error = replayed(caught.value)
    cause = error.__cause__
    assert (type(cause), cause.code, cause.response.status_code) == (openai.RateLimitError, "slow", 429)
    assert 'in ask_vendor\n    raise LookupError("No models.")' in "".join(traceback.format_exception(error))


def test_errors_of_the_standard_library_keep_their_text():
    from exceptiongroup import ExceptionGroup

    circle = ValueError("Again.")
    circle.__cause__ = circle
    for error in [
        circle,
        FileNotFoundError(2, "No such file", "a.txt"),
        urllib.error.URLError(ConnectionRefusedError(111, "Refused")),
        urllib.error.HTTPError(f"http://a.test/?key={KEY}", 404, "Not Found", {"Cookie": KEY}, None),
        ExceptionGroup("Both.", [KeyError("a"), OSError(28, "Full")]),
    ]:
        got = replayed(error)
        assert (type(got), str(got)) == (type(error), str(error))


def test_headers_settings_and_keys_stay_off_the_disk():
    error = RuntimeError("No.", {"headers": {"x-own": KEY}})
    vars(error).update(headers={"x-own": KEY}, api_key=KEY, config={"a": KEY}, max_tokens=5)
    vars(error).update(sent=[(b"Authorization", KEY)], body={"a": [{"access_token": KEY, "code": 1}]})
    request = httpx.Request("GET", f"http://user:{KEY}@a.test/?api_key={KEY}", headers={"x-own": KEY})
    with pytest.raises(httpx.HTTPStatusError) as caught:
        httpx.Response(503, request=request).raise_for_status()
    error.__cause__ = caught.value
    got = replayed(error)
    assert (got.headers, got.max_tokens, got.body) == ({}, 5, {"a": [{"code": 1}]})
    assert got.__cause__.response.status_code == 503
