"""What a web server does with the tasks of its users, against a real broker."""

import pytest

import flowbus
from flowbus import FlowbusError, capability


async def test_the_id_of_another_tenant_is_refused(url, name):
    async with flowbus.connect(url) as bus:
        bus.work(name)(lambda task: task.data)
        await bus.task(capability(name), "first", id="invoice", tenant="acme")
        for tenant in ("globex", None):
            with pytest.raises(FlowbusError, match=r"BAD_OPTION.*another tenant"):
                await bus.task(capability(name), "second", id="invoice", tenant=tenant)
        again = await bus.task(capability(name), "third", id="invoice", tenant="acme")
        assert (await again.result()).data == "first"
