"""What a replay must come to again. Each action has a key: the name of its step, or one of the keys below."""

from __future__ import annotations

import hashlib
from typing import NamedTuple

from ..._ground.checkpoint_names import AWAITED, MODEL, NOW, STATE, TOOL_STEP, short_name_in

A_TOOL = "a tool"
"""The LLM chooses among tools, so any tool may stand for any other. Children may if they have one target."""
QUESTION = "@question"


class Action(NamedTuple):
    key: str
    n: float
    at: float
    effect: str | None = None
    """For actions that are found by their input. A new action with the same effect could be a repeat."""
    subtask: str | None = None
    """The address of a subtask."""

    def __str__(self) -> str:
        """`flowbus task show` prints the numbers of events."""
        own = {MODEL: "an LLM call", QUESTION: "a question", NOW: "a call of task.now()"}
        what = next((name for start, name in own.items() if self.key.startswith(start)), None)
        what = what or (name_of_step(self.key) if self.effect in (None, A_TOOL) else self.effect)
        return f"{what} (event {int(self.n)})"


def action_of_step(name: str, n: float, at: float) -> Action:
    return Action(name, n, at, A_TOOL if TOOL_STEP.fullmatch(name) else None)


def name_of_step(name: str) -> str:
    if name.startswith(AWAITED):
        return f"the wait for the promise {short_name_in(name)}"
    if name.startswith(STATE):
        return f"the call {short_name_in(name)}"
    found = TOOL_STEP.fullmatch(name)
    return f"the tool {found['tool']}" if found else f"the step {name}"


def effect_of_child(kind: str, to: str) -> str:
    return f"a {kind} for {to}"


def key_of_child(kind: str, id: str) -> str:
    return f"@{kind} {id}"


def key_of_question(n: int) -> str:
    return f"{QUESTION} {n}"


def scope_of(step: str) -> str:
    """The name of a tool's step has this digest of the enclosing step."""
    return digest_of(step)[:4]


def is_tool_in(key: str, step: str) -> bool:
    return (found := TOOL_STEP.fullmatch(key)) is not None and found["scope"] == scope_of(step)


def digest_of(data: str | bytes) -> str:
    return hashlib.sha256(data.encode(errors="replace") if isinstance(data, str) else data).hexdigest()[:16]
