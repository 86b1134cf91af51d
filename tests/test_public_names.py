"""Five modules offer everything that a user needs."""

from __future__ import annotations

import ast
import dataclasses
import re
import subprocess
import sys
from importlib import import_module
from pathlib import Path

import pytest

import gossamer
from gossamer.mesh.extensions.blobs.sources import Readable
from tests import stubs
from tests.public_api import MODULES, exported, members, named_by

ROOT = Path(__file__).resolve().parent.parent

# Users name these types, but their methods are the interface between our own layers.
OPAQUE = {
    "gossamer.Env", "gossamer.TaskStatus", "gossamer.crdt.Op", "gossamer.crdt.Store",
    "gossamer.sim.LinkMessage", "gossamer.sim.Network", "gossamer.sim.Process", "gossamer.sim.Rule",
    "gossamer.sim.SimLoop",
}  # fmt: skip
# Users create these. Objects of other classes come from methods, so their constructors are internal.
CREATED = {
    "A2ABackend", "A2AGateway", "Agent", "Conversation", "Document", "Endpoint", "LocalBackend", "MCPGateway",
    "MeshBackend", "Nemesis", "Node", "Oidc", "Outbound", "Tls", "Tokens", "World",
}  # fmt: skip


def test_every_class_in_a_public_signature_can_be_imported() -> None:
    public = {each for each in exported().values() if isinstance(each, type)}
    public.add(Readable)  # any file object is one, so no program has to name it
    missing = set()
    for path, thing in exported().items():
        parts = members(thing) if isinstance(thing, type) else {"__call__": thing}
        if isinstance(thing, type) and thing.__name__ not in CREATED and not dataclasses.is_dataclass(thing):
            parts = {name: each for name, each in parts.items() if name not in ("__init__", "__new__")}
        docs = [each.__doc__ or "" for each in getattr(thing, "__mro__", ())]
        internal = "".join(each.partition("Internal: ")[2] for each in docs)  # the reference leaves these out
        parts = {name: each for name, each in parts.items() if f"``{name}``" not in internal}
        if dataclasses.is_dataclass(thing) and any(
            f"``{each.name}``" in internal for each in dataclasses.fields(thing)
        ):
            parts.pop("__init__", None)  # it repeats the fields, of which the public ones are checked
        for name, member in () if path in OPAQUE else parts.items():
            missing |= {f"{path}.{name}: {each}" for each in named_by(member) if each not in public}
    assert not missing, "\n".join(sorted(missing))


@pytest.mark.parametrize("package", stubs.PACKAGES)
def test_type_checkers_see_the_same_objects_as_programs(package: str) -> None:
    text = stubs.path_of(package).read_text(encoding="utf-8")
    assert text == stubs.stub(package), "run: python -m tests.stubs"
    static = {}
    exec(text, static)
    assert [name for name in static["__all__"] if static[name] is not getattr(import_module(package), name)] == []


@pytest.mark.slow
def test_only_gateways_and_rooms_need_an_extra_and_they_name_it() -> None:
    program = """
import sys
sys.modules.update(dict.fromkeys(["a2a", "mcp", "mcp_types", "jwt", "starlette", "uvicorn", "hypothesis", "pytest"]))
sys.modules["pycrdt"] = None
from gossamer import *
import gossamer.crdt, gossamer.sim
for extra in ("a2a", "mcp", "yjs"):
    try:
        __import__(f"gossamer.{extra}")
    except ImportError as missing:
        print(*missing.__notes__)
"""
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert all(f"pip install '.[{extra}]'" in done.stdout for extra in ("a2a", "mcp", "yjs")), done.stderr


def test_examples_import_public_names_only() -> None:
    wrong = [
        f"{path.name}: {ast.unparse(node)}"
        for path in sorted((ROOT / "examples").rglob("*.py"))
        for node in ast.walk(ast.parse(path.read_text(encoding="utf-8")))
        if isinstance(node, ast.Import | ast.ImportFrom)
        for module in ([node.module or ""] if isinstance(node, ast.ImportFrom) else [each.name for each in node.names])
        if module.partition(".")[0] == "gossamer" and module not in MODULES
    ]
    assert not wrong


def test_the_reference_begins_with_public_names() -> None:
    table = (ROOT / "docs/reference/api.md").read_text(encoding="utf-8").split("\n## ")[1]
    names = set(re.findall(r"`(\w+)`", table))
    assert names
    assert names <= {path.rpartition(".")[2] for path in exported()}


def test_errors_have_the_remedy_that_the_reference_gives() -> None:
    page = (ROOT / "docs/reference/errors.md").read_text(encoding="utf-8")
    rows = [
        [getattr(gossamer, name) for name in re.findall(r"`(\w+)`", row)] for row in re.findall(r"^\| `.*", page, re.M)
    ]
    assert rows
    for base, *examples in rows:
        assert all(issubclass(error, base) for error in examples)
    classes = {thing for thing in exported().values() if isinstance(thing, type)}
    with_two = [cls for cls in classes if sum(issubclass(cls, row[0]) for row in rows) > 1]
    assert not with_two
