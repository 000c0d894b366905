"""Writes the operations of one connection."""

from __future__ import annotations

from websockets.asyncio.client import ClientConnection
from websockets.protocol import State


class Outbox:
    """Sends all messages of one cycle of the loop in one write, so the broker stores them with one flush.

    The windows of `Calls` bound what waits in the transport.
    """

    def __init__(self, socket: ClientConnection) -> None:
        self._socket = socket
        self._messages: list[bytes] = []

    def put(self, message: bytes) -> None:
        if not self._messages:
            self._socket.loop.call_soon(self.flush)
        self._messages.append(message)

    def flush(self) -> None:
        messages, self._messages = self._messages, []
        protocol, transport = self._socket.protocol, self._socket.transport
        if not messages or protocol.state is not State.OPEN or transport.is_closing():
            return
        for message in messages:
            (protocol.send_binary if b"\n" in message else protocol.send_text)(message)
        transport.write(b"".join(protocol.data_to_send()))
