"""Sends the events of one attempt in order, one at a time.

Text goes to live followers at once, in pieces, and is stored behind that in few events.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
from collections.abc import Awaitable, Callable

from ..._connection.line import Event
from ..._errors import FlowbusError
from ..._ground.content import Content, encode
from ..._ground.encryption import event_context
from ..base.task_calls import RoomWait, TaskCalls
from .pieces import PieceWindow

# `write` makes its caller wait while this many characters wait, and looks again after this time (s).
_MOST_TEXT = 256 * 1024
_FULL_PAUSE = 0.025
# The pause (s) between two events of text, if the home stores pieces on demand.
_ON_DEMAND_PAUSE = 5.0
# Otherwise the worker itself must get the text to a reader of stored events within a second.
_PAUSE = 0.85
# Text is stored before this many bytes, or this many pieces, have gone out unstored.
_MOST_LIVE_BYTES = 8 * 1024
_MOST_LIVE_PIECES = 1024
# The record takes this much of a frame, and JSON needs up to six bytes for a character.
_MARGIN = 4096
_CHARACTER = 6


class EventWriter:
    def __init__(
        self,
        calls: TaskCalls,
        window: PieceWindow,
        owner: Event,
        on_refused: Callable[[FlowbusError], object],
        waiting_for_room: RoomWait,
    ) -> None:
        """`owner` has the fields `task` and `run`. `on_refused` gets the errors of text."""
        self._calls, self._line, self._window = calls, calls.line, window
        self._owner = owner
        self._on_refused, self._waiting_for_room = on_refused, waiting_for_room
        self.written = 0
        """The characters that `write` has taken."""
        self._seq = 0
        self._lock = asyncio.Lock()
        self._sending = 0
        """The calls of `send` that are under way."""
        self._texts: list[str] = []
        self._length = 0
        self._half = ""
        """The first half of a surrogate pair that ended the last write."""
        self._sent_end = 0
        """The position behind the last event of text, in bytes."""
        self._shown = self._shown_bytes = self._pieces = 0
        """How many of `_texts` have gone out in pieces, their bytes, and the number of those pieces."""
        self._pause = _PAUSE
        self._must_store = asyncio.Event()
        self._streaming: asyncio.Task[None] | None = None

    async def send(self, fields: Event, content: Content | None = None) -> Event:
        """Sends an event behind all text so far, and returns when it is stored."""
        self._sending += 1
        try:
            async with self._lock:
                if self._half and fields["kind"] in ("done", "failed"):  # No second half can follow.
                    self._texts.append(self._half)
                    self._half = ""
                await self._flush()
                return await self._send(fields, content)
        finally:
            self._sending -= 1
            self._show_soon()

    async def rewrite(
        self, fields: Event, content: Content, begin: Callable[[], Awaitable[tuple[str, bool]] | None]
    ) -> None:
        """Sends an event at which readers clear their text, and then the text to keep. Later text waits.

        `begin` is called at the end of the text to clear, and returns None if all of it stays. Its result is
        awaited once that text is stored. It gives the text to keep, and whether some before that is missing.
        """
        self._sending += 1
        try:
            async with self._lock:
                if (kept := begin()) is None:
                    return
                self._half = ""
                await self._flush()
                text, has_gap = await kept
                await self._send(fields, content)
                if has_gap:
                    self.skip()
                self._texts[:0] = [text] if text else []
                self._length += len(text)
                await self._flush()
                self.store_text()  # Followers have lost their position, and take no piece until an event.
        finally:
            self._sending -= 1
            self._show_soon()

    def skip(self) -> None:
        """Leaves a hole in the positions, so the next text has `gap`."""
        self._sent_end += 1

    async def write(self, text: str) -> str:
        """Returns the text as followers get it."""
        while self._length >= _MOST_TEXT:
            await asyncio.sleep(_FULL_PAUSE)
        return self.write_now(text)

    def write_now(self, text: str) -> str:
        text, self._half = self._half + text, ""
        if "\ud800" <= text[-1:] <= "\udbff":
            text, self._half = text[:-1], text[-1]
        if not text:
            return text
        if not text.isascii():
            text = encode(text).text()  # This joins the halves of surrogate pairs.
        self._texts.append(text)
        self.written += len(text)
        self._length += len(text)
        if self._length >= _MOST_LIVE_BYTES:
            self._must_store.set()
        if self._streaming is None or self._streaming.done():
            self._streaming = self._line.spawn(self._stream())
        self._show_soon()
        return text

    def store_text(self) -> None:
        """Call this when the home may have lost pieces. It ends the pause before the next event of text."""
        self._must_store.set()

    def close(self) -> None:
        self._texts = []
        self._window.forget(self._show)
        if self._streaming is not None:
            self._streaming.cancel()

    @property
    def _room(self) -> int:
        """The characters that fit into an operation."""
        return max(int(self._line.welcome["maxPayload"] - _MARGIN) // _CHARACTER, 1)

    def _show_soon(self) -> None:
        if self._shown < len(self._texts):
            self._window.when_open(self._show)

    def _show(self) -> None:
        if self._sending == 0:  # A piece must not overtake an event.
            self._send_piece()

    def _send_piece(self) -> None:
        """Sends the new text as one piece. The first text is always an event."""
        if self._shown >= len(self._texts) or self._sent_end == 0:
            return
        if self._length >= _MOST_LIVE_BYTES:
            return self._must_store.set()
        text = "".join(self._texts[self._shown :])
        content = encode(text)
        size = self._shown_bytes + len(content.payload)
        if len(text) > self._room or size > _MOST_LIVE_BYTES or self._pieces >= _MOST_LIVE_PIECES:
            return self._must_store.set()
        self._shown, self._shown_bytes = len(self._texts), size
        self._pieces += 1
        content = self._line.keys.encrypt(
            content, event_context(self._line.agent_id, "text", self._owner["task"])
        )
        self._line.send({"op": "piece", **self._owner, "textEnd": self._sent_end + size}, content)
        self._window.sent(self._owner["task"])

    async def _stream(self) -> None:
        # Tasks that begin together must not store their text together.
        fraction = random.uniform(0.5, 1)
        while self._texts:
            began = self._line.loop.time()
            async with self._lock:
                await self._flush()
            due = began + fraction * self._pause
            fraction = 1
            with contextlib.suppress(asyncio.TimeoutError):
                await asyncio.wait_for(self._must_store.wait(), due - self._line.loop.time())

    async def _flush(self) -> None:
        if not self._texts:
            return
        # Without the waiting piece, followers would have a hole, and drop later ones until this is stored.
        self._send_piece()
        text, room, end = "".join(self._texts), self._room, self._sent_end
        parts = [encode(text[at : at + room]) for at in range(0, len(text), room)]
        self._texts, self._length, self._shown, self._shown_bytes, self._pieces = [], 0, 0, 0, 0
        self._sent_end += sum(len(part.payload) for part in parts)
        self._must_store.clear()
        try:
            for part in parts:
                end += len(part.payload)
                answer = await self._send({"kind": "text", "textEnd": end, "onDemand": True}, part)
                self._pause = _ON_DEMAND_PAUSE if answer.get("onDemand") else _PAUSE
        except FlowbusError as error:
            self._pause = _PAUSE
            self._on_refused(error)

    async def _send(self, fields: Event, content: Content | None) -> Event:
        self._seq += 1
        op = {"op": "step", **self._owner, "seq": self._seq, **fields}
        if fields["kind"] != "begin" and "final" not in fields:  # Only these two need the task's record.
            op["brief"] = True
        return await self._calls.store(op, content, self._waiting_for_room)
