"""`keep_prompts`: stores the request beside each paid answer, for admins to read.

A conversation repeats its earlier messages in every request, so a task stores each distinct one once.
`StoredPrompt` in lib/wire/checkpoint-names.ts describes the checkpoint.
"""

from __future__ import annotations

import contextlib
import hashlib
from typing import Any

from ..._connection.line import Event
from ..._errors import FlowbusError
from ..._ground.checkpoint_names import MODEL, PROMPT
from ..._ground.content import dumps
from ..._ground.secrets import is_secret_name, masked
from ..durable.durable import Durable

# A task keeps no more prompts beyond this many bytes. Its steps and answers need the rest of its 64 MiB.
_MOST_KEPT = 16 * 1024 * 1024
# These stay as the model has seen them.
_MESSAGE_FIELDS = ("messages", "input", "contents")


class PromptStore:
    def __init__(self, durable: Durable) -> None:
        self._durable = durable
        # The digests of the stored parts.
        self._known: set[str] = set()
        self._size = 0

    async def put(self, answer: str, request: Event) -> None:
        """Call this within `Durable.text_lock`. No task fails because its prompt cannot be stored."""
        await self._load()
        parts: dict[str, str] = {}

        def keep(value: object) -> str:
            text = dumps(value)
            digest = hashlib.sha256(text).hexdigest()[:16]
            if digest not in self._known:
                parts[digest] = text.decode()
            return digest

        with contextlib.suppress(FlowbusError, RecursionError):
            shown = {
                name: value if name in _MESSAGE_FIELDS else _without_secrets(value, name)
                for name, value in request.items()
            }
            fields = [
                [name, list(map(keep, value)) if isinstance(value, list) else keep(value)]
                for name, value in shown.items()
            ]
            prompt = {"fields": fields, "parts": parts}
            if (size := self._size + len(dumps(prompt))) <= _MOST_KEPT:
                await self._durable.bookkeeping.store(PROMPT + answer.removeprefix(MODEL), prompt)
                self._size = size
                self._known.update(parts)

    async def _load(self) -> None:
        """Reads the prompts of earlier runs, once. The parts of an unreadable one are stored again."""
        history = self._durable.history
        while history.prompts:
            with contextlib.suppress(FlowbusError):
                content = await history.content_of(history.prompts.pop())
                self._size += len(content.payload)
                self._known.update(content.json()["value"]["parts"])


def _without_secrets(value: Any, name: str = "") -> Any:
    """A request may name a server of tools together with its key."""
    if name == "headers" or (isinstance(value, str) and is_secret_name(name)):
        return "***"
    if isinstance(value, dict):
        return {key: _without_secrets(each, key) for key, each in value.items()}
    if isinstance(value, list):
        return [_without_secrets(each) for each in value]
    return masked(value) if isinstance(value, str) and name.lower().endswith("url") else value
