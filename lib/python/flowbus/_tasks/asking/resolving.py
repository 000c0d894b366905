"""Gives promises their values. `_tasks/attempts/promises.py` waits for them."""

from __future__ import annotations

import secrets
from dataclasses import dataclass

from ..._ground import checks as check
from ..._ground.content import encode
from ..._ground.schemas import Target
from ..._ground.threads import on_line
from ..base.task_calls import PATIENCE
from .asking import Asker, submit, target_field

MOST_NAME = 512
_YEAR = 366 * 86_400


@dataclass(frozen=True)
class Resolution:
    """The outcome of `Bus.resolve`."""

    duplicate: bool
    """An earlier call has given the promise the same value."""
    expires_at: float
    """When the stored value expires, in seconds since the Unix epoch."""


@on_line
async def resolve(
    self: Asker,
    to: Target,
    name: str,
    data: object,
    *,
    tenant: str | None = None,
    all_tenants: bool = False,
    ttl: float | None = None,
    wait_for_worker: bool = False,
) -> Resolution:
    """Gives `data` to the tasks of `to` that wait for the promise `name`, now or later.

    Raises NAME_TAKEN if the promise has another value.

    Args:
        data: At most 60 KiB.
        tenant: Only this tenant's tasks get the value. Without it, only the tasks without a tenant do.
        all_tenants: All tasks get the value, whatever their tenant.
        ttl: Seconds for which the value stays. The default is 7 days, and the maximum a year.
        wait_for_worker: Stores the value even if no worker has served `to` yet.
    """
    op = check.given(
        op="resolve",
        to=target_field(to),
        name=check.text("The name", name, MOST_NAME),
        tenant=None if tenant is None else check.text("tenant", tenant, 64),
        allTenants=all_tenants is True,
        ttl=check.millis("ttl", ttl, _YEAR),
        token=secrets.token_hex(12),
        waitForWorker=bool(wait_for_worker),
    )
    content = encode(data)
    answer = await submit(to, lambda: self._scope.calls.call(op, content, patience=PATIENCE))
    return Resolution(answer["duplicate"], answer["expiresAt"] / 1000)
