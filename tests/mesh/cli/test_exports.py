"""``gossamer export`` and ``gossamer import``, with real nodes and the directories that they leave."""

from __future__ import annotations

import asyncio
import json
import sqlite3
import tarfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from gossamer import Node, NodeConfig, StateConfig, create_backup, restore_backup
from gossamer.crdt import Document, InvalidValue, Restored
from gossamer.mesh.cli.__main__ import run
from gossamer.mesh.control.requests.export_requests import ImportFile
from gossamer.mesh.control.server.socket_server import ControlServer
from gossamer.mesh.trust.statements import Privacy
from tests.lan.lan import NEVER_S
from tests.mesh.cli.test_commands import ROOT, gossamer
from tests.mesh.extensions.audit.test_callers import Hall

Capture = pytest.CaptureFixture[str]
LOCAL: dict[str, Any] = {"listen": "127.0.0.1:0", "discovery": False}
SMALL_BACKLOG = NodeConfig(state=StateConfig(backlog_bytes_max=2 << 20))


@pytest.fixture(autouse=True)
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Commands mean the node in ``data``, and ``shop.json`` is an export."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setenv("GOSSAMER_DATA", "data")
    Path("data").mkdir()
    shop = Document("shop")
    shop.counter("sold").increment(3)
    save(export_of_main(shop))


def export_of_main(doc: Document) -> str:
    return doc.export().replace('"version": 1,', '"version": 1,\n  "space": "main",', 1)


def save(text: str) -> None:
    Path("shop.json").write_text(text, encoding="utf-16")


def files() -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in Path().rglob("*") if path.is_file()}


def large_export() -> str:
    """More than the backlog, and than the window of a channel."""
    rows = {str(row): "é" + "x" * 5000 for row in range(600)}
    return export_of_main(Document.from_value({"rows": rows}, actor="a"))


@asynccontextmanager
async def serving(**options: Any) -> AsyncIterator[Node]:
    async with Node(data="data", **LOCAL, **options) as node:
        server = ControlServer(node, Path("data"), leave=lambda: None, version="0")
        await server.start()
        try:
            yield node
        finally:
            await server.stop()


async def test_an_import_reports_what_it_changes(capsys: Capture, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("gossamer.mesh.control.requests.export_requests.TURN_S", 0)  # it pauses after each step
    async with serving() as node:
        node.register("junk").set(1)
        for words, printed in (
            (["--dry-run"], "would be added: sold\nwould be deleted: junk\n"),
            ([], "added: sold\ndeleted: junk\n"),
            ([], "nothing to change\n"),
        ):
            assert await gossamer("import", "shop.json", *words) == 0
            warning = "gossamer: warning: this deletes junk\n" if printed.startswith("added") else ""
            assert capsys.readouterr() == (printed, warning)
        save(node.space().export().replace("3", "true"))
        for words, code, error in (
            ("import shop.json", 2, "shop.json: sold: $counter must be an integer"),
            ("export --space typo", 1, "no space 'typo'"),
        ):
            assert await gossamer(*words.split()) == code
            assert error in capsys.readouterr().err
        assert node.counter("sold") == 3


@pytest.mark.posix  # on Windows an export is ASCII
async def test_a_large_space_is_imported_and_exported(capsys: Capture) -> None:
    text = large_export()
    save(text)
    async with serving(config=SMALL_BACKLOG):
        assert await gossamer("import", "shop.json", "--json") == 0
        assert json.loads(capsys.readouterr().out)["added"] == ["rows"]
        assert await gossamer("export") == 0
    assert await gossamer("export") == 0
    assert capsys.readouterr().out.splitlines() == text.splitlines() * 2


@pytest.mark.parametrize("victim", ["command", "node", "write"])
async def test_an_import_that_is_ended_midway_leaves_the_old_or_the_new_contents(
    victim: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("gossamer.mesh.control.requests.export_requests.TURN_S", 0)  # it pauses after each step
    old, new = ({f"{word} {number}": number for number in range(40)} for word in ("old", "new"))
    text = export_of_main(Document.from_value(new, actor="a"))

    async def parts() -> AsyncIterator[bytes]:
        yield text.encode()

    async def send(node: Node) -> None:
        async for _ in ImportFile(space="main").answers(node, parts()):
            pass

    def fail(*_: object) -> bool:
        raise InvalidValue("refused")

    async with serving() as node, asyncio.timeout(NEVER_S):
        space = node.space()
        for key, number in old.items():
            space.register(key).set(number)
        await space.flush()
        command = asyncio.create_task(send(node))
        while len(space.value.keys() ^ old.keys()) < 20:  # noqa: ASYNC110
            await asyncio.sleep(0)
        assert space.value != new
        if victim == "command":
            command.cancel()
        elif victim == "node":  # what a kill would leave
            await node.store("any").update({})
            create_backup(tmp_path / "killed", "data")
        else:
            monkeypatch.setattr("gossamer.mesh.control.requests.export_requests._take_turn", fail)
        await asyncio.gather(command, return_exceptions=True)
    if victim == "node":
        restore_backup(tmp_path / "killed", "left")
    async with Node(data="left" if victim == "node" else "data", **LOCAL) as node:
        assert node.space().value == (new if victim == "command" else old)


def test_a_blocking_space_restores_more_than_its_backlog() -> None:
    text = large_export()
    with Node(config=SMALL_BACKLOG, **LOCAL) as node:
        assert node.space().restore(text) == Restored(added=["rows"])
        assert node.space().export().splitlines() == text.splitlines()


@pytest.mark.parametrize(("role", "code", "event"), [("writer", 0, "space.imported"), ("reader", 1, "access.denied")])
async def test_an_import_needs_the_right_and_is_audited(role: str, code: int, event: str, capsys: Capture) -> None:
    async with serving(invite=Hall().invite("till", role)) as node:
        assert await gossamer("import", "shop.json") == code
        assert bool(node.space().value) == (role == "writer")
    assert await gossamer("audit", "show") == 0
    assert event in capsys.readouterr().out


async def test_a_private_space_is_closed_to_a_node_outside(capsys: Capture) -> None:
    hall = Hall()
    async with serving(invite=hall.invite("till", "writer")) as hall.node:
        hall.publish(Privacy("hr"))
        for words in (["export"], ["import", "shop.json"]):
            assert await gossamer(*words, "--space", "hr/main") == 1
            assert "--namespace hr" in capsys.readouterr().err


async def test_a_partial_space_is_fetched_before_an_import() -> None:
    async with Node(data="keeper", **LOCAL) as keeper:
        shop = keeper.space("shop", replicas=1)
        shop.counter("sold").increment(10)
        await shop.flush()
        async with serving(bootstrap=keeper.addresses) as node:
            await node.wait_for_members(2, NEVER_S)
            assert await gossamer("import", "shop.json", "--space", "shop", "--confirm", "all", "--timeout", "60") == 0
            assert shop.value == {"sold": 3}


@pytest.mark.parametrize(
    ("archive", "name", "space", "recorded_at"),
    [
        ("data/0.1/killed", "kim", "main", "killed/spaces/main/value"),
        ("data/0.2/dropped", "north", "again", "dropped/alone/again"),
        ("data/0.3/invited", "office", "main", "invited/as left/main"),
        ("data/0.3/invited", "office", "team-a/staff", "invited/office/private"),
    ],
)
def test_the_directory_of_a_release_is_read_and_stays_as_it_is(
    archive: str, name: str, space: str, recorded_at: str, capsys: Capture
) -> None:
    path = ROOT / f"tests/released/{archive}.tar.gz"
    with tarfile.open(path) as packed:
        packed.extractall(filter="data")
    expected = json.loads(path.with_name("expected.json").read_bytes())
    for key in recorded_at.split("/"):
        expected = expected[key]
    before = files()
    assert run(["export", "--data", name, "--space", space]) == 0
    assert files() == before
    doc = Document("reader")
    doc.restore(capsys.readouterr().out)
    assert doc.value == expected


def test_a_directory_that_cannot_be_read_whole_is_reported(capsys: Capture) -> None:
    def fails(words: str, code: int = 1) -> str:
        assert run(words.split()) == code
        return capsys.readouterr().err

    assert "is not a data directory" in fails("export", 3)
    with Node(data="data", **LOCAL) as node:
        node.counter("sold").increment()
        assert "control socket" in fails("export")
    assert "no space 'typo'; it has 'main'" in fails("export --space typo")
    with closing(sqlite3.connect("data/state.db")) as database, database:
        database.execute("UPDATE frames SET value = zeroblob(50)")
    assert "incomplete" in fails("export")
    Path("data/state.db").write_text("no database" * 100)
    assert "state.db cannot be read" in fails("export")
    Path("data/state.format").write_text("99")
    assert "format 99" in fails("export")


async def test_an_export_returns_to_its_own_space(capsys: Capture) -> None:
    async with serving() as node:
        node.register("region").set("eu")
        node.space("shop").counter("sold").increment(3)
        assert await gossamer("export", "--space", "shop") == 0
        save(text := capsys.readouterr().out)
        await node.drop_space("shop")
        assert await gossamer("import", "shop.json") == await gossamer("import", "shop.json", "--space", "copy") == 0
        assert capsys.readouterr().out == "space: shop\nadded: sold\nadded: sold\n"
        assert node.space().value == {"region": "eu"}
        assert node.space("shop").export() == node.space("copy").export().replace('"copy"', '"shop"')
        save(text.replace('"shop"', '"gossamer.decisions"'))
        assert await gossamer("import", "shop.json") == 1
        assert "belongs to the mesh" in capsys.readouterr().err
    assert await gossamer("export", "--space", "shop") == 0
    assert capsys.readouterr().out == text


async def test_an_export_from_python_returns_to_its_own_space() -> None:
    async with serving() as node:
        node.register("region").set("eu")
        prices = node.space("prices")
        prices.register("tea").set(220)
        save(prices.export())
        prices.delete("tea")
        assert await gossamer("import", "shop.json") == 0
        assert node.space().value == {"region": "eu"}
        assert prices.value == {"tea": 220}


@pytest.mark.parametrize("size", [1, 200_000], ids=["small", "large"])
async def test_an_export_without_a_name_needs_the_space(size: int, capsys: Capture) -> None:
    value = {"notes": {"space": "x" * size}}
    save(Document.from_value(value, actor="a").export())
    async with serving() as node:
        node.register("region").set("eu")
        assert await gossamer("import", "shop.json") == 2
        assert "--space main" in capsys.readouterr().err
        assert node.space().value == {"region": "eu"}
        assert await gossamer("import", "shop.json", "--space", "main") == 0
        assert node.space().value == value


async def test_a_file_that_is_no_export_is_not_blamed_on_its_space(capsys: Capture) -> None:
    save('{"sold": 3}')
    async with serving():
        assert await gossamer("import", "shop.json") == 2
    assert "not an export" in capsys.readouterr().err


async def test_reading_a_misspelt_space_does_not_create_it() -> None:
    async with serving():
        for line, code in (
            ("dump", 0),
            ("digest", 0),
            ("get key", 1),
            ("import shop.json --dry-run", 0),
            ("export", 1),
        ):
            assert await gossamer(*line.split(), "--space", "typo") == code


@dataclass
class Card:
    title: str


async def test_an_import_names_the_nested_entries_that_it_deletes(capsys: Capture) -> None:
    async with serving() as node:
        cards = node.table("cards", Card)
        cards["old"] = Card("x")
        node.set("tags").add("old")
        save(node.space().export())
        cards["old"] = Card("edited")
        cards["newer"] = Card("y")
        node.set("tags").add("newer")
        assert await gossamer("import", "shop.json", "--dry-run") == 0
        assert capsys.readouterr().out.endswith("would be deleted: tags (1 of its elements), cards/newer\n")
        for number in range(30):
            cards[f"z{number}"] = Card("z")
        assert await gossamer("import", "shop.json") == 0
        warning = capsys.readouterr().err
        assert "cards/newer" in warning and warning.endswith("and 12 more\n")
        assert list(cards) == ["old"]


async def test_a_terminal_gets_the_progress_of_each_stage(capsys: Capture, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("gossamer.mesh.control.requests.export_requests.TURN_S", 0)  # it reports after each step
    monkeypatch.setattr("gossamer.mesh.control.requests.imports.REPORT_INTERVAL_S", 0)
    monkeypatch.setattr("sys.stderr.isatty", lambda: True)
    save(text := export_of_main(Document.from_value({"rows": {"a": 1, "b": 2}}, actor="a")))
    async with serving():
        assert await gossamer("import", "shop.json") == await gossamer("import", "shop.json", "--dry-run") == 0
        shown = capsys.readouterr().err
        for line in ("sending: 100% of", "checking: ", "writing: 100% of 2 entries", "comparing: ", "dry run: "):
            assert line in shown
        assert await gossamer("export") == 0
    assert await gossamer("export") == 0
    printed, shown = capsys.readouterr()
    assert printed == text * 2
    assert shown.count("exporting: 100% of 2 entries") == 2


async def test_a_backup_is_refused_before_it_is_sent(capsys: Capture) -> None:
    Path("mesh.backup").write_bytes(b"PK\3\4" + bytes(1 << 20))  # noqa: ASYNC240
    async with serving():
        assert await asyncio.to_thread(run, ["import", "mesh.backup"]) == 2
    assert "gossamer restore" in capsys.readouterr().err
