"""The fixtures of `flowbus.testing`. pytest loads them by itself once the package is installed."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from .testing import Broker, start_broker


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addini("flowbus_program", "The path of the program flowbus, from the root directory of pytest.")


@pytest.fixture
def flowbus_settings() -> dict[str, Any]:
    """Override or parametrize this fixture to give `flowbus_broker` the settings of `start_broker`."""
    return {}


@pytest.fixture
def flowbus_broker(
    flowbus_settings: dict[str, Any], pytestconfig: pytest.Config, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Broker]:
    """A real broker for this test alone. FLOWBUS_URL names it, so `flowbus.connect()` needs no URL."""
    program = pytestconfig.getini("flowbus_program")
    options = {"program": pytestconfig.rootpath / program if program else None, **flowbus_settings}
    with start_broker(**options) as broker:
        monkeypatch.setenv("FLOWBUS_URL", broker.url)
        yield broker
