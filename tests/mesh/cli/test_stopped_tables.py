"""``gossamer sql`` and ``gossamer table export`` on the directory of a stopped node."""

from __future__ import annotations

import asyncio
import json
import shutil
from pathlib import Path

import pytest

from gossamer import ControlSocket, Node, create_backup, restore_backup
from gossamer.mesh.control.machine.connection import is_running
from tests.crdt.test_item_defaults import EMPTIED, Line, OldLine, OldOrder, Order
from tests.mesh.cli.test_commands import gossamer
from tests.mesh.cli.test_exports import LOCAL
from tests.mesh.cli.test_sql import Capture, Item, Sale, folder  # noqa: F401 - a fixture

SALE = f"{Sale.__module__}:Sale"
COMMANDS = [
    ("sql", "SELECT count(*) AS n, sum(cents) AS total FROM sales", "--json"),
    ("sql", "SELECT sales.* FROM sales JOIN items USING (_id)", "--csv"),
    ("sql", "SELECT * FROM unused"),
    ("sql", "SELECT 1"),
    ("sql", "SELECT price FROM sales"),
    ("sql", "DELETE FROM sales"),
    ("table", "export", "sales"),
    ("table", "export", "sales", "--json", "--model", SALE),
    ("table", "export", "typo"),
]


def files_in(directory: str) -> dict[Path, bytes | None]:
    return {path: path.read_bytes() if path.is_file() else None for path in Path(directory).rglob("*")}


@pytest.mark.parametrize("count", [3, pytest.param(5000, marks=pytest.mark.slow)])
async def test_a_stopped_node_and_its_restored_copy_answer_like_the_running_node(count: int, capsys: Capture) -> None:
    async def answers(directory: str) -> list[tuple[int, str]]:
        capsys.readouterr()
        return [(await gossamer(*words, "--data", directory), capsys.readouterr().out) for words in COMMANDS]

    async with Node("app", data="data", extensions=[ControlSocket], **LOCAL) as node:
        sales = node.table("sales", Sale, index=("cents",))
        sales.update({str(number): Sale("tea", number) for number in range(count)})
        del sales["0"]
        node.map("sales")["unfit"] = {"item": 5}
        node.table("items", Item)["1"] = Item("tea")
        node.table("unused", Sale)
        running = await answers("data")
    assert running[0] == (0, f'[{{"n": {count}, "total": {sum(range(count))}}}]\n')
    create_backup("night.backup", "data")
    restore_backup("night.backup", "copy")
    for directory in ("data", "copy"):
        before = files_in(directory)
        assert await answers(directory) == running
        assert files_in(directory) == before
    assert await gossamer("sql", "SELECT count(*) FROM sales, items") == 0
    assert "stored values of the table 'items'" in capsys.readouterr().err
    assert await gossamer("sql", "SELECT item FROM sales") == 1
    assert "sales.unfit.item" in capsys.readouterr().err


async def test_an_app_that_has_written_nothing_has_empty_tables(capsys: Capture) -> None:
    async with Node("app", data="data", **LOCAL) as node:
        node.table("sales", Sale)
    assert await gossamer("sql", "SELECT item FROM sales") == 0
    assert capsys.readouterr().out == "item\n"


async def test_a_model_is_given_for_one_statement(capsys: Capture) -> None:
    async with Node("app", data="data", **LOCAL) as node:
        node.space("shop").table("sales", Sale).add(Sale("tea"))
    shutil.rmtree("data/indexes")
    words = ("sql", "SELECT item FROM sales", "--space", "shop")
    assert await gossamer(*words, "--model", f"sales={SALE}") == 0
    assert capsys.readouterr().out == "item\ntea\n"
    assert await gossamer(*words) == 1
    assert "--model sales=MODULE:CLASS" in capsys.readouterr().err


async def test_an_endless_statement_is_interrupted(capsys: Capture, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("gossamer.mesh.core.stopped_sql.TIMEOUT_S", 0)
    async with Node("app", data="data", **LOCAL) as node:
        node.table("sales", Sale).add(Sale("tea"))
    assert await gossamer("sql", "WITH n(i) AS (SELECT 1 UNION ALL SELECT i FROM n) SELECT count(*) FROM n") == 1
    assert "interrupted after" in capsys.readouterr().err


async def test_a_directory_that_cannot_serve_the_command_counts_as_no_node() -> None:
    assert await gossamer("sql", "SELECT 1") == 3
    async with Node("app", data="data", **LOCAL):
        assert await gossamer("sql", "SELECT 1") == 3
        assert await gossamer("table", "export", "sales") == 3


async def test_a_node_is_not_taken_for_a_stopped_one_right_after_its_start() -> None:
    node = Node("app", data="data", extensions=[ControlSocket], **LOCAL)
    for _ in range(2):
        async with node:
            assert is_running(Path("data"))
        assert not is_running(Path("data"))


async def test_an_export_has_the_default_of_a_field_that_is_newer_than_an_item(capsys: Capture) -> None:
    async def exported_tags() -> list[list[str]]:
        capsys.readouterr()
        assert await gossamer("table", "export", "orders", "--json", "--model", f"{Order.__module__}:Order") == 0
        return [line["tags"] for line in json.loads(capsys.readouterr().out)["lines"]]

    async with Node("app", data="data", extensions=[ControlSocket], **LOCAL) as node:
        node.table("orders", Order)["o"] = Order([Line("tea", tags=[])])
        with node.table("orders", OldOrder).edit("o") as order:
            order.lines.append(OldLine("jam"))
        assert await exported_tags() == [[], ["new"]]
    assert await exported_tags() == [[], ["new"]]


@pytest.mark.parametrize("format", ["csv", "jsonl"])
async def test_an_export_without_a_model_tells_newer_fields_from_emptied_ones(format: str, capsys: Capture) -> None:
    async def exported() -> str:
        capsys.readouterr()
        assert await gossamer("table", "export", "orders", "--format", format) == 0
        return capsys.readouterr().out

    expected = {"declared": Order([Line("pie")]), "new": Order([Line("tea", **EMPTIED)]), "old": Order([Line("jam")])}
    async with Node("app", data="data", extensions=[ControlSocket], **LOCAL) as node:
        node.table("orders", OldOrder).defaults({"declared": OldOrder([OldLine("pie")])})
        node.table("orders", OldOrder)["old"] = OldOrder([OldLine("jam")])
        node.table("orders", Order)["new"] = expected["new"]
        text = await exported()
    assert await exported() == text
    await asyncio.to_thread(Path(f"orders.{format}").write_bytes, text.encode())
    async with Node("app", data="data", extensions=[ControlSocket], **LOCAL) as node:
        words = ("table", "import", "copy", f"orders.{format}", "--id", "id")
        assert await gossamer(*words, "--model", f"{Order.__module__}:Order") == 0
        assert dict(node.table("copy", Order).items()) == expected
