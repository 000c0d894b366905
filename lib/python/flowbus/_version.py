"""The number of the release. Its one source is package.json in the root of a checkout."""

import json
from importlib import metadata
from pathlib import Path


def _read() -> str:
    try:
        manifest = json.loads((Path(__file__).parent / "../../../package.json").read_bytes())
        if manifest["name"] == "flowbus":
            return str(manifest["version"])
    except (OSError, ValueError, KeyError):
        pass
    try:
        # A build has written the number into the package's metadata.
        return metadata.version("flowbus")
    except metadata.PackageNotFoundError:
        # Somebody has copied this folder out of a checkout.
        return "0+unknown"


__version__ = _read()
