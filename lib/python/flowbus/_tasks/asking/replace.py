"""The option `replace` of a task."""

from __future__ import annotations

from dataclasses import dataclass

from ..._connection.line import Event
from ..._ground import checks as check


@dataclass(frozen=True)
class Replace:
    """Says how a task replaces those of its key that have not begun."""

    order: int | None = None
    """A revision or a time. A task below the highest known one is cancelled. Default: the last one wins."""
    within: float | None = None
    """The `delay` ends at most these seconds after the first replaced task was submitted."""


def replace_field(replace: object, key: object) -> Event | None:
    if replace is False:
        return None
    given = Replace() if replace is True else replace
    if not isinstance(given, Replace):
        check.refuse("replace", "True, False or a flowbus.Replace(order=..., within=...)", replace)
    if key is None:
        check.refuse("key", "given with replace, which replaces the tasks of that key", key)
    return check.given(
        order=None if given.order is None else check.whole("replace.order", given.order, 0, 2**53 - 1),
        within=check.millis("replace.within", given.within, 7 * 86_400),
    )
