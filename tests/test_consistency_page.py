"""Each cell of the table of versions, clocks, conflicts and copies, on two nodes that have written concurrently."""

from __future__ import annotations

import ast
import asyncio
import inspect
import json
import re
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import aiohttp
import pytest

from gossamer import ControlSocket, Map, Node, NotConfirmed
from gossamer.crdt import Conflict
from gossamer.sim import World
from tests.lan.lan import NEVER_S
from tests.test_docs import ROOT, Reader

NO_CELL = "–"


@dataclass
class Card:
    title: str


def table_rows() -> list[list[str]]:
    page = (ROOT / "docs/concepts/consistency.md").read_text(encoding="utf-8")
    section = page.split("## Versions, clocks, conflicts and copies\n")[1].split("\n## ")[0]
    _header, _rule, *rows = re.findall(r"^\| (.*) \|$", section, re.M)
    return [row.split(" | ") for row in rows]


@pytest.fixture
async def nodes(tmp_path: Path) -> AsyncIterator[tuple[Node, Node]]:
    local: dict[str, Any] = {"listen": "127.0.0.1:0", "discovery": False}
    async with (
        Node("ann", data=tmp_path / "ann", extensions=[ControlSocket], **local) as ann,
        Node("bob", data=tmp_path / "bob", bootstrap=ann.addresses, **local) as bob,
    ):
        await bob.space().ready(NEVER_S)
        yield ann, bob


@pytest.fixture
def reader(tmp_path: Path) -> Iterator[Reader]:
    """A shell whose commands use the node ann, with the files that the table names."""
    (tmp_path / "photo.jpg").write_bytes(b"a photo")
    (tmp_path / "public").mkdir()
    (tmp_path / "public/index.html").write_text("a page")
    with ExitStack() as cleanup:
        reader = Reader(tmp_path, cleanup)
        reader.variables["GOSSAMER_DATA"] = str(tmp_path / "ann")
        yield reader


async def write_concurrently(ann: Node, bob: Node) -> None:
    """Each node writes its name to the same places."""
    bob.table("cards", Card)["tea"] = Card("new")
    bob.space().list("steps").append(Map)["by"] = "new"
    await bob.space().confirm("all", NEVER_S)
    # The nodes share this event loop, so neither receives a write before the next `await`.
    for node in (ann, bob):
        space = node.space()
        space.register("title").set(node.name)
        space.multi_value("owner").set(node.name)
        space.map("prices")["tea"] = node.name
        space.list("steps").map(0)["by"] = node.name
        space.table("cards", Card)["tea"] = Card(node.name)
    for node in (ann, bob):
        await node.space().confirm("all", NEVER_S)


def conflict_at(node: Node, *path: str | int) -> Conflict:
    """The conflict that ``write_concurrently`` leaves at ``path``. Either name may be the visible one."""
    shown: Any = node.space().value
    for step in path:
        shown = shown[step]
    (other,) = {"ann", "bob"} - {shown}
    return Conflict(path, ("register",), shown, (other,))


async def evaluate_python(cell: str, node: Node) -> Any:
    names = {
        "node": node,
        "space": node.space(),
        "cards": node.table("cards", Card),
        "kv": node.kv("main"),
        "data": b"some data",
    }
    code = compile(cell.strip("`"), "consistency.md", "eval", flags=ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
    value = eval(code, names)
    return await value if inspect.iscoroutine(value) else value


async def evaluate_command(cell: str, reader: Reader) -> Any:
    """Return the JSON field that the cell names, or else the command's output."""
    *fields, command = re.findall(r"`(.*?)`", cell)
    if cell.startswith("on the page of"):
        return await conflicts_on_page(command, reader)
    output = await asyncio.to_thread(reader.type, f"{command} 2> errors.txt")
    if not fields:
        return output.strip()
    (field,) = fields
    document = json.loads(output)
    return [row[field] for row in document] if isinstance(document, list) else document[field]


async def conflicts_on_page(command: str, reader: Reader) -> set[tuple[str | int, ...]]:
    """The paths of the conflicts, from the request that the live page sends."""
    output = await asyncio.to_thread(reader.type, f"{command} --listen 127.0.0.1:0 --json # keeps running", '…"ready"…')
    ready = json.loads(output.splitlines()[-1])
    token = await asyncio.to_thread(Path(ready["token_file"]).read_text)
    url, headers = f"{ready['web']}api/space-content", {"Authorization": f"Bearer {token.strip()}"}
    async with aiohttp.request("POST", url, json={"space": "main"}, headers=headers) as response:
        content = await response.json()
    return {tuple(row["path"]) for row in content["conflict_rows"]}


@pytest.mark.slow
@pytest.mark.posix
async def test_each_cell_reads_what_its_row_names(nodes: tuple[Node, Node], reader: Reader) -> None:
    ann, bob = nodes
    await write_concurrently(ann, bob)
    await ann.voters.found("ann", force=True, timeout=NEVER_S)
    await ann.kv("main").put("limit", 100)
    key_version = await ann.kv("main").put("limit", 200)
    folder_version = await evaluate_command("`version` in `gossamer folder push site public --json`", reader)

    # The cells are evaluated on ann, so what bob has is an independent answer.
    digest = bob.space().digest()
    clock = bob.space().clock
    actors = {node.name: node.space().actor for node in nodes}
    assert set(clock) == set(actors.values())
    owners = bob.space().get("owner")
    assert sorted(owners) == ["ann", "bob"]
    paths = [("cards", "tea", "title"), ("prices", "tea"), ("steps", 0, "by"), ("title",)]
    conflicts = [conflict_at(bob, *path) for path in paths]
    assert sorted(bob.space().conflicts(), key=lambda conflict: conflict.path) == conflicts
    in_table, in_map, in_list, in_register = conflicts
    expected = {
        ("version", "a linearizable key"): (key_version, key_version),
        ("version", "a space, as a hash"): (digest, digest),
        ("version", "a folder"): (NO_CELL, [folder_version]),
        ("vector clock", "a space"): (clock, clock),
        ("last writer", "a register"): (actors[in_register.shown], NO_CELL),
        ("last writer", "a field of a record"): (in_table.shown, NO_CELL),
        ("conflicts", "a space, with its tables"): (bob.space().conflicts(), set(paths)),
        ("conflicts", "a register"): (list(in_register.others), NO_CELL),
        ("conflicts", "a multi-value register"): (owners, json.dumps(owners)),
        ("conflicts", "a map"): ([in_map], NO_CELL),
        ("conflicts", "a list"): ([in_list], NO_CELL),
        ("confirmed copies", "this node's writes to a space"): (None, "all"),
        ("confirmed copies", "a blob"): (2, 2),
        ("confirmed copies", "a folder"): (NO_CELL, 2),
    }

    found = {}
    for what, of, python, command in table_rows():
        from_python = NO_CELL if python == NO_CELL else await evaluate_python(python, ann)
        from_command = NO_CELL if command == NO_CELL else await evaluate_command(command, reader)
        found[what, of] = from_python, from_command
    assert found == expected


def test_a_failed_confirmation_lists_the_members_with_and_without_a_copy(world: World) -> None:
    (cell,) = [python for _, of, python, _ in table_rows() if of == "this node's writes to a space"]
    ann, bob, eve = world.spawn(3)
    world.run_for(5.0)
    with world.partition([ann, bob], [eve]):
        ann.node.register("title").set("Plans")
        with pytest.raises(NotConfirmed) as raised:
            world.run_in(ann, evaluate_python(cell, ann.node))
    assert set(raised.value.having) == {ann.node.id, bob.node.id}
    assert set(raised.value.missing) == {eve.node.id}
