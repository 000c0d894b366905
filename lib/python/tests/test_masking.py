"""The TypeScript SDK passes the same cases."""

import json
from pathlib import Path

import pytest

from flowbus._ground.secrets import masked, remember_credentials

CASES = json.loads((Path(__file__).parents[3] / "test/support/masking.json").read_text())


@pytest.mark.parametrize(("text", "expected"), CASES["masks"] + [[text, text] for text in CASES["keeps"]])
def test_secrets_are_masked_and_other_text_stays(monkeypatch, text, expected):
    for name, value in CASES["variables"].items():
        monkeypatch.setenv(name, value)
    remember_credentials(CASES["headers"].items())
    assert masked(text) == expected
