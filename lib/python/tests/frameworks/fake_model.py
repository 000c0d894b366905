"""Runs a program with a real LLM client as it is, with a fake of the API in place of the network."""

import json
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from support import CHECKOUT, WITH_HTTPX2, Child

EXAMPLES = CHECKOUT / "docs/examples/python"

# The hook ends the process, because a library would swallow an exception.
ON_LOOPBACK_ONLY = """
    import os, runpy, sys

    def guard(event, arguments):
        if event == "socket.getaddrinfo" or event == "socket.connect":
            host = arguments[0] if event == "socket.getaddrinfo" else arguments[1][0]
            if host not in ("127.0.0.1", b"127.0.0.1"):
                print("The program tried to reach", host, file=sys.stderr)
                os._exit(99)

    sys.addaudithook(guard)
    del sys.argv[0]
    sys.path.insert(0, os.path.dirname(sys.argv[0]))
    runpy.run_path(sys.argv[0], run_name="__main__")
"""


@contextmanager
def fake_model(respond: Callable[[dict], dict]) -> Iterator[str]:
    """Yields the base URL of a server that answers each request with `respond(body)`."""

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            body = json.dumps(respond(request)).encode()
            self.send_response(200)
            self.send_header("Content-Type", "application/json")
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}/v1"
        finally:
            server.shutdown()


def run_offline(
    run_python: Callable[..., Child], file: Path, url: str, *arguments: str, **variables: str
) -> Child:
    """Runs a program with keys that a mock ignores, and without the clients' telemetry."""
    return run_python(
        ON_LOOPBACK_ONLY,
        url,
        str(file),
        *arguments,
        OPENAI_API_KEY="unused",
        ANTHROPIC_API_KEY="unused",
        GEMINI_API_KEY="unused",
        OPENAI_AGENTS_DISABLE_TRACING="1",
        LANGSMITH_TRACING="false",
        no_proxy="*",
        **variables,
    )


def run_example(run_python: Callable[..., Child], file: str, url: str, model_url: str) -> Child:
    variables = {"OPENAI_BASE_URL": model_url, "OPENAI_API_BASE": model_url, "PYTHONPATH": WITH_HTTPX2}
    return run_offline(run_python, EXAMPLES / file, url, **variables)
