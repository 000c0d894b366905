"""Just enough of a WebSocket client to run json-protocol.py without installing a package.

It handles unfragmented text messages only. Use the websockets package in real programs.
"""

import base64
import contextlib
import os
import socket
import ssl
import struct
from urllib.parse import urlsplit

TEXT, CLOSE, PING, PONG = 1, 8, 9, 10


class WebSocket:
    def __init__(self, stream):
        self.stream = stream

    def send(self, text):
        self.write(TEXT, text.encode())

    def write(self, opcode, payload):
        size = len(payload)
        length = bytes([0x80 | size]) if size < 126 else struct.pack("!BH", 0x80 | 126, size)
        mask = os.urandom(4)
        masked = bytes(byte ^ mask[i % 4] for i, byte in enumerate(payload))
        self.stream.write(bytes([0x80 | opcode]) + length + mask + masked)
        self.stream.flush()

    def __iter__(self):
        while header := self.stream.read(2):
            opcode, size = header[0] & 15, header[1]
            if size >= 126:
                size = int.from_bytes(self.stream.read(2 if size == 126 else 8), "big")
            payload = self.stream.read(size)
            if opcode == TEXT:
                yield payload.decode()
            elif opcode == PING:
                self.write(PONG, payload)
            elif opcode == CLOSE:
                return


def dial(address):
    secure = address.scheme == "wss"
    sock = socket.create_connection((address.hostname, address.port or (443 if secure else 80)))
    return ssl.create_default_context().wrap_socket(sock, server_hostname=address.hostname) if secure else sock


@contextlib.contextmanager
def connect(url, max_queue=None):  # it reads one message at a time, so it has no queue
    address = urlsplit(url)
    with dial(address) as sock, sock.makefile("rwb") as stream:
        key = base64.b64encode(os.urandom(16)).decode()
        stream.write(
            f"GET / HTTP/1.1\r\nHost: {address.netloc}\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
            f"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: {key}\r\n\r\n".encode()
        )
        stream.flush()
        status = stream.readline().decode()
        if " 101 " not in status:
            raise ConnectionError(status.strip())
        while stream.readline().strip():
            pass
        ws = WebSocket(stream)
        yield ws
        ws.write(CLOSE, struct.pack("!H", 1000))
        # Wait for the broker's close frame. Unread input would reset the connection, and lose the last messages.
        for _ in ws:
            pass
