"""`Bus.usage`. Each page has the sums of some of the tasks, and this adds the pages up."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable
from datetime import datetime, timezone
from typing import Literal, get_args

from ..._connection.line import Event
from ..._errors import FlowbusError
from ..._ground import checks as check
from ..._ground.schemas import Target
from ..._ground.threads import on_line
from ..base.task_calls import TaskCalls
from ..base.usage import UsageRow, UsageRows
from .asking import Asker, look_up

Group = Literal["tenant", "model", "to", "asker"]

_FIGURES = ("calls", "tokens", "input", "output", "cached", "reasoning", "estimated", "ms")
_MOST_ROWS = 100_000
_PATIENCE = 10.0
"""How long (s) a page is asked for again while a part of it is out of reach."""


@on_line
async def usage(
    self: Asker,
    *,
    by: Group | Iterable[Group] = ("tenant", "model"),
    since: datetime | float | None = None,
    until: datetime | float | None = None,
    tenant: str | None = None,
    to: Target | None = None,
    all: bool = False,
) -> UsageRows:
    """Sums the model calls of this agent's open and archived tasks, and of their subtasks.

    Raises TIMEOUT if a part of them stays out of reach.

    Args:
        by: The names that tell the rows apart, in the order of sorting. With none, one row has the total.
        since, until: The task that made the calls was created at or after `since`, and before `until`.
        all: Sums the tasks of all askers, as far as the agent's right `admin` goes.
    """
    calls = self._scope.calls
    groups = check.texts("by", [by] if isinstance(by, str) else by) if by else []
    op = check.given(
        op="usage",
        by=[check.one_of("by", group, get_args(Group)) for group in dict.fromkeys(groups)],
        since=check.moment("since", since),
        until=check.moment("until", until),
        tenant=None if tenant is None else check.text("tenant", tenant, 64),
        all=bool(all),
    )
    rows = await look_up(to, lambda target: _sum_of_pages(calls, op | target))
    if not rows and not groups:
        rows.append(UsageRow(0, 0, 0, 0, tokens=0))
    return rows


async def _sum_of_pages(calls: TaskCalls, op: Event) -> UsageRows:
    sums: defaultdict[tuple[str, ...], Counter[str]] = defaultdict(Counter)
    cursor, complete_since = None, 0
    while True:
        page = await calls.call(op | check.given(cursor=cursor), patience=_PATIENCE)
        complete_since = max(complete_since, page.get("completeSince", 0))
        for row in page["usage"]:
            if row["calls"]:
                names = tuple(row[group] or "" for group in op["by"])
                sums[names].update({figure: row[figure] for figure in _FIGURES})
        if len(sums) > _MOST_ROWS:
            remedy = "Sum by fewer names, or choose a tenant or a shorter time."
            raise FlowbusError("PAYLOAD_TOO_LARGE", f"The usage has more than {_MOST_ROWS} rows. {remedy}")
        if (cursor := page["cursor"]) is None:
            break
    rows: list[Event] = [
        {group: name or None for group, name in zip(op["by"], names, strict=True)} | dict(figures)
        for names, figures in sorted(sums.items())
    ]
    result = UsageRows(UsageRow(**row) for row in rows)
    if complete_since:
        result.complete_since = datetime.fromtimestamp(complete_since / 1000, timezone.utc)
    return result
