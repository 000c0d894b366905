"""test/upgrade/features.upgrade.ts has these refusals against a real broker of the last release."""

import pytest

from flowbus import FlowbusError
from flowbus._connection.features import check_broker

NEW = [{"op": "state"}, {"op": "usage"}, {"op": "step", "kind": "fork"}, {"op": "subscribe", "sticky": {}}]


@pytest.mark.parametrize("op", NEW)
def test_a_broker_of_the_last_release_gets_no_call_of_a_new_feature(op):
    with pytest.raises(FlowbusError, match="BROKER_TOO_OLD"):
        check_broker(op, {"protocol": 2})
    check_broker(op, {"protocol": 3})
    check_broker({"op": "step", "kind": "done"}, {"protocol": 2})
