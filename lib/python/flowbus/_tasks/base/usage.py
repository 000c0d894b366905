"""What the model calls of a task use, and what they may use. See docs/guides/models.md."""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from datetime import datetime

from ..._connection.line import Event
from ..._ground import checks as check
from ..._ground.threads import R

MOST_TOKENS = 1_000_000_000
"""The most that one call can count."""
MOST_BUDGET_NAME = 256


@dataclass(frozen=True, kw_only=True)
class Budget:
    """Limits for a task and all tasks below it. An omitted one does not apply."""

    name: str | None = None
    """All tasks of one owner with this name share `tokens`. A submitted new limit holds for all."""
    tokens: int | None = None
    """Once this many are used, no further model call begins."""
    tasks: int | None = None
    """Subtasks at any depth."""

    def __post_init__(self) -> None:
        if self.name is not None:
            check.text("A budget's name", self.name, MOST_BUDGET_NAME)
        for name, value in check.given(tokens=self.tokens, tasks=self.tasks).items():
            check.whole(f"A budget's {name}", value, 0, 50_000 if name == "tasks" else 2**53 - 1)


@dataclass(frozen=True)
class CallUsage:
    """One call of a model. `input` and `output` are tokens."""

    model: str
    input: int
    output: int
    estimated: bool = False
    ms: int | None = None
    cached: int = 0
    """The part of `input` that the provider has read from its cache."""
    reasoning: int = 0
    """The part of `output` that is the model's reasoning."""


@dataclass(frozen=True)
class ModelUsage:
    """The sums over all calls of one model."""

    calls: int
    input: int
    output: int
    estimated: int
    """How many of these tokens are estimates."""
    cached: int = field(default=0, kw_only=True)
    reasoning: int = field(default=0, kw_only=True)
    """See `CallUsage`."""
    ms: int = field(default=0, kw_only=True)
    """How long the calls have taken, added up."""


@dataclass(frozen=True, kw_only=True)
class UsageRow(ModelUsage):
    """A row of `Bus.usage`. The names that its `by` leaves out are None."""

    tokens: int
    tenant: str | None = None
    model: str | None = None
    to: str | None = None
    """The target of the tasks that made the calls, such as `capability:review`."""
    asker: str | None = None
    """Who submitted the top-level task."""


class UsageRows(list[UsageRow]):
    """The result of `Bus.usage`."""

    complete_since: datetime | None = None
    """None unless the archive has removed tasks that the sums may lack. From then on they are complete."""


@dataclass(frozen=True)
class TaskUsage(ModelUsage):
    """The sums over all attempts. A root task, and one with its own budget, include all tasks below them."""

    tokens: int
    models: dict[str, ModelUsage]
    tasks: int | None = None
    """For a task with a budget: the subtasks below it."""


@dataclass(frozen=True)
class NamedBudget:
    """A budget that tasks share by its name."""

    name: str
    owner: str
    tokens: int
    """The limit, as a submission, a retry or an admin has last changed it."""
    used: int
    """The input and output tokens of all calls that have ended."""
    reserved: int
    """The estimates of the calls that run now."""
    models: dict[str, ModelUsage]
    tenant: str | None = None
    spent: bool = False
    """It refuses new tasks, which it may do with some tokens left."""


def check_tokens(option: str, value: object) -> int:
    """Estimates such as `len(text) / 4` are rounded up."""
    if isinstance(value, bool) or not isinstance(value, int | float) or not value >= 0:
        check.refuse(option, "a number of 0 or more", value)
    return math.ceil(min(value, MOST_TOKENS))


def budget_field(budget: object) -> Event | None:
    """None if it sets no limit."""
    if budget is not None and not isinstance(budget, Budget):
        check.refuse("budget", "a flowbus.Budget(tokens=..., tasks=...)", budget)
    if budget is not None and budget.name is not None and budget.tokens is None:
        check.refuse("A named budget's tokens", "a whole number", None)
    return None if budget is None else check.given(**vars(budget)) or None


def parse(kind: type[R], fields: Event | None) -> R | None:
    """Makes one of the classes above. It ignores the fields that a newer broker may add."""
    if fields is None:
        return None
    known = {name: value for name, value in fields.items() if name in vars(kind)["__dataclass_fields__"]}
    if "models" in known:
        known["models"] = {name: parse(ModelUsage, sums) for name, sums in known["models"].items()}
    return kind(**known)
