"""``gossamer sql``, with real nodes."""

from __future__ import annotations

import asyncio
import csv
import io
import json
import signal
import sys
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from gossamer import Client
from gossamer.crdt.table_files.formulas import unprotected
from gossamer.mesh.control.machine import connection
from gossamer.mesh.control.machine.socket_session import SocketSession
from tests.mesh.cli.nodes import Nodes
from tests.mesh.cli.test_commands import gossamer
from tests.mesh.cli.test_exports import serving

Capture = pytest.CaptureFixture[str]

HOSTILE = ["=1+1", "@SUM(A1)", "-5", "a;=cmd()", "\x1b[2J\x07", "two\nlines", "a\u202eb", '"q",', "[red]x", "", "茶"]


@dataclass
class Sale:
    item: str
    cents: int | None = None


@dataclass
class Item:
    item: str

    def __post_init__(self) -> None:
        self.item = self.item.upper()


@pytest.fixture(autouse=True)
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Commands mean the node in ``data``."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setenv("GOSSAMER_DATA", "data")
    monkeypatch.setattr(sys, "path", [*sys.path])
    Path("data").mkdir()


async def test_rows_are_printed_as_text_json_and_csv(capsys: Capture) -> None:
    statement = "SELECT item, cents, 0.5 AS half, x'00ff' AS raw FROM sales ORDER BY _id"
    async with serving() as node:
        node.table("sales", Sale).update({"1": Sale("茶", -1200), "2": Sale("coffee")})
        for words, printed in [
            ((statement,), [
                "item    cents  half  raw",
                '茶      -1200   0.5  {"$bytes": "AP8="}',
                'coffee          0.5  {"$bytes": "AP8="}',
            ]),
            ((statement, "--csv"), ["\ufeffitem,cents,half,raw", "茶,-1200,0.5,AP8=", "coffee,,0.5,AP8="]),
            (("SELECT cents FROM sales ORDER BY _id", "--json"), ['[{"cents": -1200}, {"cents": null}]']),
            (("SELECT item FROM sales WHERE 0",), ["item"]),
            (("SELECT item FROM sales WHERE 0", "--csv"), ["\ufeffitem"]),
            (("SELECT item FROM sales WHERE 0", "--json"), ["[]"]),
        ]:  # fmt: skip
            assert await gossamer("sql", *words) == 0
            out, err = capsys.readouterr()
            assert (out.splitlines(), err) == (printed, "")


async def test_values_and_names_stay_text(capsys: Capture, monkeypatch: pytest.MonkeyPatch) -> None:
    name = "=\x1b[2J"
    statement = f'SELECT item AS "{name}" FROM sales ORDER BY _id'
    async with serving() as node:
        node.table("sales", Sale).update({f"{at:02}": Sale(text) for at, text in enumerate(HOSTILE)})

        async def printed(*options: str) -> str:
            assert await gossamer("sql", statement, *options) == 0
            return capsys.readouterr().out

        assert json.loads(await printed("--json")) == [{name: text} for text in HOSTILE]
        cells = [cell for (cell,) in csv.reader(io.StringIO((await printed("--csv")).removeprefix("\ufeff")))]
        assert [*map(unprotected, cells)] == [name, *HOSTILE]
        assert not [cell for cell in cells if cell.startswith(("=", "@", "-")) or ";=" in cell]
        assert (await printed()).count("\n") == 1 + len(HOSTILE)
        monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
        for options in ((), ("--json",), ("--csv",)):
            assert (await printed(*options)).replace("\n", "").isprintable()


async def test_a_model_can_be_given_and_is_remembered(capsys: Capture) -> None:
    async with serving() as node:
        node.space("shop").map("sales").update({"1": {"item": "tea", "cents": 1}, "2": {"item": 7}})
        words = "sql", "SELECT * FROM sales", "--space", "shop", "--json"
        assert await gossamer(*words) == 1
        assert await gossamer(*words, "--model", f"sales={__name__}:Item") == 1
        assert "sales.2.item" in capsys.readouterr().err
        del node.space("shop").map("sales")["2"]
        for model in (("--model", f"sales={__name__}:Item"), ()):
            assert await gossamer(*words, *model) == 0
            out, err = capsys.readouterr()
            assert json.loads(out) == [{"_id": "1", "item": "tea"}]
            assert "stored values of the table 'sales'" in err


async def test_the_models_of_an_import_and_of_unread_tables_are_remembered(capsys: Capture) -> None:
    await asyncio.to_thread(Path("sales.csv").write_text, "item,cents\ntea,120\n")
    async with serving() as node:
        assert await gossamer("table", "import", "sales", "sales.csv", "--model", f"{__name__}:Sale") == 0
        node.map("stock")["1"] = {"item": "tea"}
        assert await gossamer("sql", "SELECT 1", "--model", f"stock={__name__}:Sale") == 0
        capsys.readouterr()
        assert await gossamer("sql", "SELECT sales.cents FROM sales JOIN stock USING (item)", "--json") == 0
        assert json.loads(capsys.readouterr().out) == [{"cents": 120}]


async def test_mistakes_get_their_cause(capsys: Capture) -> None:
    async with serving() as node:
        node.table("sales", Sale)["1"] = Sale("tea")
        for words, code, text in [
            (("SELECT * FROM sale",), 1, "sales"),
            (("SELECT price FROM sales",), 1, "cents"),
            (("SELEC \x1b[2J",), 1, "syntax"),
            (("DELETE FROM sales",), 1, ""),
            (("SELECT '\udcff'",), 1, "cannot be sent"),
            (("SELECT 1", "--space", "shp"), 1, "no space 'shp'"),
            (("SELECT 1", "--json", "--csv"), 2, "cannot be combined"),
            (("SELECT 1", "--model", f"{__name__}:Sale"), 2, "sales=app:Sale"),
            (("SELECT 1", "--model", f"sales={__name__}:Sales"), 2, "no class"),
        ]:
            assert await gossamer("sql", *words) == code, words
            out, err = capsys.readouterr()
            assert not out and text in err and "\x1b" not in err, err
        assert len(node.table("sales", Sale)) == 1 and "shp" not in node.spaces()


async def test_a_stream_that_has_ended_holds_no_socket(monkeypatch: pytest.MonkeyPatch) -> None:
    sessions: list[SocketSession] = []

    def noted(*arguments: Any) -> SocketSession:
        sessions.append(SocketSession(*arguments))
        return sessions[-1]

    def stream_twice() -> None:
        with connection.Client(Path("data")) as client:
            for _ in range(2):
                assert list(client.stream("sql", statement="SELECT 1"))
            assert sessions and not any(session.is_open for session in sessions)

    monkeypatch.setattr(connection, "SocketSession", noted)
    async with serving():
        await asyncio.to_thread(stream_twice)


@pytest.mark.slow
@pytest.mark.posix
@pytest.mark.parametrize("is_remote", [False, True])
def test_watch_prints_each_new_result_until_it_is_ended(tmp_path: Path, is_remote: bool) -> None:
    with Nodes(tmp_path) as nodes:
        nodes.home.pop("GOSSAMER_DATA")
        nodes.start("ann", program=None)
        address = nodes.ready["ann"]["addresses"][0]
        with Client(address) as client:
            sales = client.table("sales", Sale)
            sales.put("1", Sale("tea", 1))
            where = ("--join", address) if is_remote else ()
            watch = nodes.spawn("sql", "SELECT sum(cents) AS n FROM sales", "--watch", "--json", *where)
            assert watch.stdout is not None
            for total in (1, 2, 3):
                assert json.loads(watch.stdout.readline()) == [{"n": total}]
                sales.add(Sale("water", 0))
                sales.add(Sale("tea", 1))
        watch.send_signal(signal.SIGTERM)
        assert watch.wait() == 0
