"""The option `owner` of `connect`. lib/client/naming.ts has the same rules for names."""

from __future__ import annotations

import re

from .._errors import FlowbusError


def owner_for(owner: str, agent_id: str, subject: object) -> str:
    """An owner gets the digest of the token's subject wherever an agent of that name would."""
    suffix = re.search(r"~[\da-f]{16}\Z", agent_id)
    if suffix is None or subject in (None, owner) or owner.endswith(suffix[0]):
        return owner
    return owner + suffix[0]


def for_instance(refusal: FlowbusError) -> FlowbusError:
    """Explains why an instance is refused. Under the token's only name, each would replace the others."""
    names = refusal.details.get("agentIds", [])
    if len(names) != 1:
        return refusal
    problem = f"Each instance of an owner needs a name of its own, but the token allows only {names[0]}."
    remedy = "Start the broker with --many-agents, or with the setting manyAgents."
    error = FlowbusError("UNAUTHORIZED", f"{problem} {remedy}")
    error.details = refusal.details
    return error
