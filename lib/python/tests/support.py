"""Child processes, brokers and a proxy for tests. Each is a context manager that leaves nothing behind."""

import asyncio
import copy
import http.client
import inspect
import json
import os
import select
import signal
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

CHECKOUT = Path(__file__).resolve().parents[3]
PATIENCE = 30.0
#: The PYTHONPATH of an example that passes httpx2 to OpenAI's client.
WITH_HTTPX2 = f"{CHECKOUT}/lib/python:{CHECKOUT}/lib/python/tests/with_httpx2"


async def until(condition: Callable[[], Any], timeout: float = PATIENCE) -> Any:
    """Returns the first true value of `condition`, which may be async."""
    deadline = time.monotonic() + timeout
    while True:
        value = condition()
        if inspect.isawaitable(value):
            value = await value
        if value:
            return value
        assert time.monotonic() < deadline, f"The condition was still false after {timeout} s."
        await asyncio.sleep(0.01)


def until_sync(condition: Callable[[], Any], timeout: float = PATIENCE) -> Any:
    deadline = time.monotonic() + timeout
    while not (value := condition()):
        assert time.monotonic() < deadline, f"The condition was still false after {timeout} s."
        time.sleep(0.01)
    return value


def sent_by(bus: Any) -> list[dict[str, Any]]:
    """A list that gets each operation of the bus from now on."""
    line, sent = bus._line, []

    def noting(send: Callable[..., Any]) -> Callable[..., Any]:
        def note(op: dict[str, Any], content: Any = None, **options: Any) -> Any:
            sent.append(op if content is None else op | {"data": copy.copy(content).data})
            return send(op, content=content, **options)

        return note

    line.send, line.start = noting(line.send), noting(line.start)
    return sent


class Child:
    """A process. `lines` holds its output so far, and `errors` its standard error."""

    def __init__(
        self, command: Sequence[str | Path], variables: dict[str, str] | None = None, cwd: Path | None = None
    ) -> None:
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("FLOWBUS_")}
        self.process = subprocess.Popen(
            command,
            cwd=cwd,
            env={**inherited, **(variables or {})},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            encoding="utf-8",
            start_new_session=True,
        )
        self.lines: list[str] = []
        self.errors: list[str] = []
        self._readers = [
            threading.Thread(target=self._read, args=pair, daemon=True)
            for pair in [(self.process.stdout, self.lines), (self.process.stderr, self.errors)]
        ]
        for reader in self._readers:
            reader.start()

    @staticmethod
    def _read(stream: Any, lines: list[str]) -> None:
        with stream:
            for line in stream:
                lines.append(line.rstrip("\n"))

    @property
    def has_ended(self) -> bool:
        """The process has exited, and all its output has been read."""
        return self.process.poll() is not None and not any(reader.is_alive() for reader in self._readers)

    def find(self, start: str) -> str | None:
        """Returns the first line that begins with `start`. Fails if none can come any more."""
        has_ended = self.has_ended
        line = next((line for line in self.lines if line.startswith(start)), None)
        assert line is not None or not has_ended, f"The process ended without printing {start!r}."
        return line

    async def line(self, start: str, timeout: float = PATIENCE) -> str:
        return await until(lambda: self.find(start), timeout)

    async def exit_code(self, timeout: float = PATIENCE) -> int:
        await until(lambda: self.has_ended, timeout)
        return self.process.returncode

    def tell(self, line: str) -> None:
        """Writes a line to the standard input."""
        print(line, file=self.process.stdin, flush=True)

    def signal(self, number: int) -> None:
        self.process.send_signal(number)

    def kill(self) -> None:
        """Kills the process and its children."""
        if not self.has_ended:
            with suppress(ProcessLookupError):
                os.killpg(self.process.pid, signal.SIGKILL)
        until_sync(lambda: self.has_ended)

    def __enter__(self) -> "Child":
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()
        with suppress(BrokenPipeError):
            self.process.stdin.close()
        # pytest shows this when the test has failed.
        print(*self.lines[-20:], *self.errors[-40:], sep="\n")


class Broker:
    """A broker with a data directory. Its methods block. `ready` is the line of `start --json`."""

    def __init__(self, directory: Path, *flags: str, checkout: Path = CHECKOUT) -> None:
        self.port = 0
        self._command = ["node", checkout / "ops/flowbus.js", "start", "--json", "--data-dir", directory]
        self._command += ["--shards", "1", "--stop-delay", "0", "--drain-timeout", "1s", *flags]
        self.start()

    def start(self) -> None:
        """Starts the broker, on the port that it had before."""
        self.child = Child([*self._command, "--port", str(self.port)])
        try:
            self.ready = json.loads(until_sync(lambda: self.child.find("{")))
        except BaseException:
            # A start that hangs prints nothing. Linux can tell what each thread waits for.
            waits = Path(f"/proc/{self.child.process.pid}").glob("task/*/wchan")
            print(*(wait.read_text() for wait in waits))
            self.child.__exit__()
            raise
        self.port = self.ready["port"]
        self.url = self.ready["url"]

    def kill(self) -> None:
        self.child.__exit__()

    def stop(self) -> None:
        """Lets the broker drain."""
        with self.child:
            self.child.signal(signal.SIGTERM)
            until_sync(lambda: self.child.has_ended)

    def restart(self) -> None:
        self.kill()
        self.start()

    def __enter__(self) -> "Broker":
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()


class Model:
    """An account at the mock model. test/support/model-server.ts explains its answers and controls."""

    def __init__(self, server: str, account: str) -> None:
        self._host, self._account = server.removeprefix("http://"), account
        self.url = f"{server}/{account}"

    def control(self, **fields: object) -> dict[str, Any]:
        with closing(http.client.HTTPConnection(self._host)) as connection:
            connection.request("POST", f"/{self._account}/control", json.dumps(fields))
            return json.load(connection.getresponse())

    @property
    def paid(self) -> int:
        return self.control()["paid"]

    async def holds(self, requests: int) -> None:
        await until(lambda: self.control()["held"] == requests)


class Proxy:
    """A TCP proxy to a local port. `accepted` counts the connections that it has passed on."""

    def __init__(self, target: int) -> None:
        self.accepted = 0
        self.refused = 0
        #: While this is true, each new connection is closed at once.
        self.refuses = False
        #: While one of these is true, the bytes in that direction are lost. Call `cut` afterwards.
        self.loses_to_broker = False
        self.loses_to_client = False
        self.lost_bytes = 0
        #: While this is clear, the bytes to the broker are held back.
        self.passes_to_broker = threading.Event()
        self.passes_to_broker.set()
        self._target = target
        self._sockets: list[socket.socket] = []
        self._server = socket.create_server(("127.0.0.1", 0))
        self.port = self._server.getsockname()[1]
        self.url = f"ws://127.0.0.1:{self.port}"
        self._is_open = True
        self._acceptor = threading.Thread(target=self._accept, daemon=True)
        self._acceptor.start()

    def cut(self) -> None:
        """Breaks all connections, without a close frame. New ones lose no bytes."""
        sockets, self._sockets = self._sockets, []
        for one in sockets:
            with suppress(OSError):
                one.shutdown(socket.SHUT_RDWR)
        self.loses_to_broker = self.loses_to_client = False

    def _accept(self) -> None:
        while self._is_open:
            if select.select([self._server], [], [], 0.05)[0]:
                threading.Thread(target=self._serve, args=[self._server.accept()[0]], daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        with client, suppress(OSError):
            if self.refuses:
                self.refused += 1
                return
            with socket.create_connection(("127.0.0.1", self._target)) as broker:
                for one in (client, broker):
                    one.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                self._sockets += [client, broker]
                self.accepted += 1
                back = threading.Thread(
                    target=self._pump, args=(broker, client, "loses_to_client"), daemon=True
                )
                back.start()
                self._pump(client, broker, "loses_to_broker")
                back.join()

    def _pump(self, source: socket.socket, sink: socket.socket, loses: str) -> None:
        with suppress(OSError):
            while data := source.recv(65536):
                if loses == "loses_to_broker":
                    self.passes_to_broker.wait()
                if getattr(self, loses):
                    self.lost_bytes += len(data)
                else:
                    sink.sendall(data)
        with suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)

    def __enter__(self) -> "Proxy":
        return self

    def __exit__(self, *_: object) -> None:
        self._is_open = False
        self.passes_to_broker.set()
        self._acceptor.join()
        self._server.close()
        self.cut()
