"""The fixtures of `flowbus.testing`. pytest loads them by itself once the package is installed."""

from __future__ import annotations

import os
from collections.abc import Iterator
from typing import Any

import pytest

from ._errors import FlowbusError
from .testing import Broker, start_broker

# The developer's shell has set these for another broker.
_INHERITED = {name: os.environ.get(name) for name in ("FLOWBUS_TOKEN", "FLOWBUS_CA_FILE", "FLOWBUS_AGENT_ID")}


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addini("flowbus_program", "The path of the program flowbus, from the root directory of pytest.")
    parser.addini("flowbus_scope", "The scope of flowbus_broker, such as session.", default="function")


def _scope(fixture_name: str, config: pytest.Config) -> Any:
    return config.getini("flowbus_scope")


@pytest.fixture(scope=_scope)
def flowbus_settings() -> dict[str, Any]:
    """Override or parametrize this fixture to give `flowbus_broker` the settings of `start_broker`."""
    return {}


@pytest.fixture(scope=_scope)
def flowbus_broker(flowbus_settings: dict[str, Any], pytestconfig: pytest.Config) -> Iterator[Broker]:
    """A real broker. FLOWBUS_URL names it, so `flowbus.connect()` needs no URL.

    Each test gets its own, unless the option `flowbus_scope` names a wider scope.
    """
    program = pytestconfig.getini("flowbus_program")
    options = {"program": pytestconfig.rootpath / program if program else None, **flowbus_settings}
    try:
        broker = start_broker(**options)
    except FlowbusError as error:  # A traceback would bury the remedy.
        raise pytest.fail.Exception(str(error), pytrace=False) from None
    with broker, pytest.MonkeyPatch.context() as patch:
        for name, value in _INHERITED.items():
            if os.environ.get(name) == value:  # What another fixture has set stays.
                patch.delenv(name, raising=False)
        patch.setenv("FLOWBUS_URL", broker.url)
        yield broker
