"""Tells the names that a user has chosen from generated ones. lib/wire/content.ts has the rule for them."""

from __future__ import annotations

import re
import secrets
from typing import Any

_GENERATED = re.compile(r"auto-[0-9a-f]{16}")


def generated_id() -> str:
    """By this form the broker knows that nobody has chosen the id, see lib/wire/task-ids.ts."""
    return f"auto-{secrets.token_hex(12)}"


def needs_digest(op: dict[str, Any]) -> bool:
    """Whether a name stands for the payload of `op`, which the broker must compare with the first."""
    if op["op"] in ("task", "onCancel"):
        return "parent" in op and "digest" not in op
    return op["op"] == "resolve" or ("id" in op and not _GENERATED.match(op["id"]))
