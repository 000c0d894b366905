"""A request is read only where it differs from the one before."""

import json
import random

import httpx
import pytest

from flowbus._tasks.models.growing_json import GrowingJson
from flowbus._tasks.models.identity import digest_of_request
from flowbus._tasks.models.paid_request import read_request

LONG = "word " * 2000
VALUES = [
    1,
    12,
    1.5,
    None,
    True,
    "",
    'a"],\\',
    "Mäuse 🐭",
    [],
    [[1], {}],
    {"content": " a ", "b": [{"text": "c"}]},
]


def digest_of(body, *parse):
    return digest_of_request(
        read_request(httpx.Request("POST", "http://host/messages", content=body), *parse)
    )


@pytest.mark.parametrize("style", [{}, {"indent": 1}, {"separators": (",", ":"), "ensure_ascii": False}])
def test_any_series_of_requests_is_read_as_if_each_were_the_first(style):
    chance, parser, items = random.Random(1), GrowingJson(), []
    for _ in range(300):
        at = chance.randint(0, len(items))
        items[at : at + chance.randint(0, 2)] = chance.choices(VALUES, k=chance.randint(0, 3))
        fields = [("system", LONG), ("messages", items), ("größe", chance.choice(VALUES))]
        body = json.dumps(dict(chance.sample(fields, 3)), **style).encode()
        assert parser.parse(body) == json.loads(body)
        assert digest_of(body, parser.parse) == digest_of(body)
        assert parser.parse(body[: chance.randrange(len(body))]) is None


def test_the_unchanged_items_are_not_parsed_again():
    parser, old = GrowingJson(), [{"content": LONG}, {"content": "Go on."}]
    first = parser.parse(json.dumps({"key": 1, "messages": old}).encode())
    second = parser.parse(json.dumps({"key": 22, "messages": [*old, {}]}).encode())
    assert first["messages"][0] is second["messages"][0]


def test_the_digest_is_the_one_that_release_0_5_has_stored():
    assert (
        digest_of(json.dumps({"model": "m", "stream": True, "messages": VALUES}))
        == "009e47a7928b1c86d14bbd1cd31488bd"
    )
