"""Names the checkpoints of the calls to states. lib/client/tasks/state-names.ts has the rule."""

from __future__ import annotations

import re
from collections.abc import Callable
from weakref import WeakKeyDictionary

from ..._ground.checkpoint_names import STATE, short_name_of
from ..durable.actions import digest_of
from ..durable.durable import Durable

_WRITE = re.compile(r" ([0-9a-f]{16})\.(\d+)\.([0-9a-f]{8})$")

_latest_of: WeakKeyDictionary[Durable, dict[str, tuple[int, str]]] = WeakKeyDictionary()
"""By place: the number and the content of its latest write."""


def name_of_call(durable: Durable, verb: str, what: str, digest_of_value: Callable[[], str]) -> str:
    last_writes = durable.steps[-1].last_writes if durable.steps else None
    place = digest_of(f"{durable.step_name} {what}{last_writes.get(what, '') if last_writes else ''}")
    stem = f"{STATE}{short_name_of(f'{verb} {what}')} {place}"
    if last_writes is None or verb not in ("set", "delete"):
        return f"{stem}-{durable.count(stem)}"
    if (latest := _latest_of.get(durable)) is None:
        found = (_WRITE.search(name) for name in durable.history.known if name.startswith(STATE))
        writes = sorted((int(match[2]), match[1], match[3]) for match in found if match)
        latest = _latest_of[durable] = {where: (number, content) for number, where, content in writes}
    content = digest_of(verb + digest_of_value())[:8]
    number, before = latest.get(place, (0, content))
    number += before != content
    latest[place] = number, content
    last_writes[what] = f"{stem}.{number}.{content}"
    return last_writes[what]
