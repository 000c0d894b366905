"""A script that runs a test broker until its standard input has a byte or closes.

The input also closes when the tests are killed, so no broker and no data directory outlives them.
"""

import json
import os
import subprocess
import sys
import threading
from pathlib import Path
from tempfile import TemporaryDirectory

# A broker that ignores SIGTERM for this long (s) is killed.
_PATIENCE = 20


def _stop_when_told(broker: subprocess.Popen[bytes]) -> None:
    os.read(0, 1)
    broker.terminate()
    try:
        broker.wait(_PATIENCE)
    except subprocess.TimeoutExpired:
        broker.kill()


def _main(program: str) -> None:
    # Settings may hold a secret, which the list of processes would show among the arguments.
    settings = os.environ.pop("_FLOWBUS_TEST_SETTINGS")
    with TemporaryDirectory(prefix="flowbus-test-") as folder:
        config = Path(folder, "flowbus.yaml")
        config.write_text(json.dumps({"dataDir": f"{folder}/data", **json.loads(settings)}))
        broker = subprocess.Popen([program, "start", "--json", "--config", config], stdin=subprocess.DEVNULL)
        threading.Thread(target=_stop_when_told, args=[broker], daemon=True).start()
        broker.wait()


if __name__ == "__main__":
    _main(sys.argv[1])
