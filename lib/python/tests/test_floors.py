"""The floors of the package, which README.md lists. Imports for types, and late ones, count too."""

import ast
import graphlib
import re
from pathlib import Path

import flowbus

PACKAGE = Path(flowbus.__file__).parent
FILES = sorted(path.relative_to(PACKAGE) for path in PACKAGE.rglob("*.py"))
# The first column of the README's table, from the top.
FLOORS = re.findall(r"^\| `([\w/]+(?:/|\.py))` \|", (PACKAGE.parent / "README.md").read_text(), re.MULTILINE)


def file_at(module: Path) -> Path | None:
    return next((path for path in (module.with_suffix(".py"), module / "__init__.py") if path in FILES), None)


def imports_of(file: Path) -> set[Path]:
    found = set()
    for node in ast.walk(ast.parse((PACKAGE / file).read_bytes())):
        if isinstance(node, ast.Import | ast.ImportFrom) and not getattr(node, "level", 0):
            assert not re.search(r"\bflowbus\b", ast.unparse(node)), f"{file} must use a relative import."
        elif isinstance(node, ast.ImportFrom):
            module = file.parents[node.level - 1].joinpath(*(node.module or "").split("."))
            found |= {file_at(module / each.name) or file_at(module) for each in node.names}
    return found


# The folder _tasks/ only groups floors.
IMPORTS = {file: imports_of(file) for file in FILES if file != Path("_tasks/__init__.py")}


def floor_of(file: Path) -> str | None:
    return next((floor for floor in FLOORS if file.is_relative_to(floor)), None)


def test_each_file_has_a_floor_and_each_floor_has_a_file():
    assert [file for file in IMPORTS if floor_of(file) is None] == []
    assert sorted(FLOORS) == sorted({floor_of(file) for file in IMPORTS})


def test_a_floor_imports_only_those_below_it():
    upward = [
        f"{file} imports {other}"
        for file, others in IMPORTS.items()
        for other in others
        if FLOORS.index(floor_of(other)) < FLOORS.index(floor_of(file))
    ]
    assert upward == []


def test_no_files_form_a_circle():
    graphlib.TopologicalSorter(IMPORTS).prepare()  # Its error lists the circle.
