"""Each way to install the package gives one that works. No test here uses the network."""

import json
import shutil
import subprocess
import sys
from importlib.metadata import distributions
from pathlib import Path

import pytest
import websockets
from support import CHECKOUT

import flowbus

VERSION = json.loads((CHECKOUT / "package.json").read_bytes())["version"]


def run(*command: str | Path, cwd: Path) -> str:
    done = subprocess.run(command, cwd=cwd, capture_output=True, text=True, timeout=120)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def folder(repository: Path) -> str:
    return str(repository / "lib/python")


def wheel(repository: Path) -> str:
    # This builds the wheel from the source distribution, and so tries that too.
    run(sys.executable, "-m", "build", "--no-isolation", "--outdir", "dist", "lib/python", cwd=repository)
    return str(next(repository.glob("dist/flowbus-*-py3-none-any.whl")))


def git_url(repository: Path) -> str:
    author = ["-c", "user.name=Test", "-c", "user.email=test@example.com", "-c", "commit.gpgsign=false"]
    for command in (["init"], ["add", "."], [*author, "commit", "--message", "Add the client"]):
        run("git", *command, cwd=repository)
    return f"git+{repository.as_uri()}#subdirectory=lib/python"


def test_a_checkout_has_the_version_of_the_npm_package():
    assert flowbus.__version__ == VERSION


@pytest.mark.parametrize("source", [folder, wheel, git_url])
def test_pip_installs_a_typed_package_that_needs_only_websockets(source, tmp_path, url):
    repository, site = tmp_path / "repository", tmp_path / "site"
    shutil.copytree(CHECKOUT / "lib/python", repository / "lib/python", ignore=shutil.ignore_patterns(".*"))
    for name in (".gitignore", "package.json"):
        shutil.copy(CHECKOUT / name, repository)
    offline = ["--no-index", "--no-build-isolation", "--no-deps", "--no-cache-dir", "--no-compile"]
    run(sys.executable, "-m", "pip", "install", *offline, "--target", site, source(repository), cwd=tmp_path)

    [installed] = distributions(path=[str(site)])
    assert installed.version == VERSION
    assert installed.requires == ["websockets>=15", "cryptography>=42; extra == 'encryption'"]
    assert installed.metadata["Requires-Python"] == ">=3.10"
    assert {path.name for path in site.iterdir()} == {"flowbus", f"flowbus-{installed.version}.dist-info"}
    assert (site / "flowbus/py.typed").exists()

    if source is wheel:  # pytest finds the fixture without any setting.
        assert "flowbus_broker" in run(sys.executable, "-B", "-m", "pytest", "--fixtures", cwd=site)

    # Without the site folder of this environment, an import of any other library fails.
    (site / "websockets").symlink_to(Path(websockets.__file__).parent)
    script = f"import flowbus.sync\nwith flowbus.sync.connect({url!r}) as bus: bus.publish('installed', 1)"
    run(sys.executable, "-S", "-E", "-B", "-c", script, cwd=site)

    script = "import flowbus; print(flowbus.__version__)"
    assert run(sys.executable, "-S", "-E", "-B", "-c", script, cwd=site).strip() == VERSION

    script = (
        "import flowbus\ntry: flowbus.connect(encryption_key=bytes(32))\nexcept ValueError as e: print(e)"
    )
    assert "flowbus[encryption]" in run(sys.executable, "-S", "-E", "-B", "-c", script, cwd=site)
