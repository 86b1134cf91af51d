"""``gossamer table import`` and ``gossamer table export``, with real nodes."""

from __future__ import annotations

import asyncio
import errno
import io
import json
import os
import sys
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Annotated, Any

import msgspec
import pytest

from gossamer import Client as HostingClient
from gossamer import ControlSocket, Node
from gossamer.crdt import Counter, InvalidValue, Text
from gossamer.crdt.table_files.decoding import HEAD_CHARS
from gossamer.crdt.tables.model import model_of
from gossamer.crdt.tables.outline import outline_of
from gossamer.mesh.control.errors import NoNode, Refused
from gossamer.mesh.control.machine import data_directories
from gossamer.mesh.control.machine.connection import Client
from gossamer.mesh.control.requests.table_file_requests import _Import
from gossamer.mesh.control.session import PART_BYTES
from gossamer.mesh.state.disk.sqlite import SqliteStorage
from tests import inside
from tests.lan.lan import NEVER_S
from tests.mesh.cli.fake_node import eventually
from tests.mesh.cli.test_commands import gossamer
from tests.mesh.cli.test_exports import LOCAL, SMALL_BACKLOG, serving

Capture = pytest.CaptureFixture[str]


@dataclass
class Sale:
    item: str
    unit_price: Decimal
    votes: Annotated[int, Counter] = 0
    note: Annotated[str, Text] = ""
    tags: set[str] = field(default_factory=set)


MODEL = ("--model", f"{__name__}:Sale")
SAVED = 'Sales\r\nNo;Item;Unit Price;Votes;Tags\r\n007;Café;-4,20;3;"[""a""]"\r\n008;=1+1;1.234;;\r\n'.encode()
SALES = {"007": Sale("Café", Decimal("-4.20"), 3, tags={"a"}), "008": Sale("=1+1", Decimal(1234))}


@pytest.fixture(autouse=True)
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Commands mean the node in ``data``, and pause after each record."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setenv("GOSSAMER_DATA", "data")
    monkeypatch.setattr(sys, "path", [*sys.path])
    monkeypatch.setattr("gossamer.mesh.control.requests.table_file_requests.TURN_S", 0)
    Path("data").mkdir()


async def load(content: bytes, *words: str, table: str = "sales") -> int:
    Path("in.csv").write_bytes(content)  # noqa: ASYNC240
    return await gossamer("table", "import", table, "in.csv", *MODEL, *words)


async def test_an_import_with_ids_can_be_repeated(capsys: Capture) -> None:
    async with serving() as node:
        sales = node.table("sales", Sale)
        assert await load(SAVED, "--id", "no", "--dry-run") == 0
        out, err = capsys.readouterr()
        assert out == "2 would be added, 0 would be updated\n"
        assert "the header is row 2" in err
        assert not sales
        assert await load(SAVED, "--id", "no") == 0
        assert capsys.readouterr().out == "2 added, 0 updated\n"
        assert dict(sales) == SALES
        with sales.edit("007") as sale:
            sale.votes += 1
            sale.note = "edited"
        sales["other"] = other = Sale("rum", Decimal(1))
        assert await load(SAVED, "--id", "no", "--json") == 0
        report = {"space": "main", "table": "sales", "added": 0, "replaced": 2, "durable": True, "confirmed": None}
        assert json.loads(capsys.readouterr().out) == report | {"reset": []}
        edited = Sale("Café", Decimal("-4.20"), 3, "edited", {"a"})
        assert dict(sales) == {**SALES, "007": edited, "other": other}


@pytest.mark.parametrize("words", [(), ("--update",)])
async def test_a_record_that_edits_have_grown_comes_back_from_its_export(words: tuple[str], capsys: Capture) -> None:
    async with serving() as node:
        sales = node.table("sales", Sale)
        sales.update(SALES)
        for letter in "abc":
            with sales.edit("007") as sale:
                sale.tags |= {letter * 200_000, letter.upper() * 200_000}
        assert await gossamer("table", "export", "sales", *MODEL) == 0
        exported = capsys.readouterr().out.encode()
        node.table("copy", Sale).update(SALES if words else {})
        assert await load(exported, "--id", "id", *words, table="copy") == 0
        assert dict(node.table("copy", Sale)) == dict(sales)


@dataclass
class Visit:
    at: datetime


async def test_an_import_converts_all_times_of_a_field_or_writes_nothing(capsys: Capture) -> None:
    async def load_visits(rows: str) -> int:
        Path("in.csv").write_text(f"id,at\n{rows}")  # noqa: ASYNC240
        return await gossamer("table", "import", "visits", "in.csv", "--model", f"{__name__}:Visit", "--id", "id")

    async with serving() as node:
        visits = node.table("visits", Visit)
        assert await load_visits("a,2027-01-04T09:00:00\nb,2027-01-04T10:00:00Z") == 2
        assert "row 3: at: this time has a time zone" in capsys.readouterr().err
        assert not visits
        assert await load_visits("a,2027-01-04T09:00:00\nb,2027-01-04T10:00:00") == 0
        assert await load_visits("a,2027-01-04T09:00:00Z") == 2
        assert "the record 'b' has none" in capsys.readouterr().err
        assert await load_visits("a,2027-01-04T09:00:00Z\nb,2027-01-04T10:00:00Z") == 0
        assert all(visit.at.tzinfo for visit in visits.values())


async def test_rows_without_ids_are_added_in_their_order_in_each_run(monkeypatch: pytest.MonkeyPatch) -> None:
    async with serving() as node:
        for _ in range(2):
            lines = b'{"item": "z", "unit_price": 1}\n{"item": "a", "unit_price": 2}'
            monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(lines)))
            assert await gossamer("table", "import", "sales", "-", *MODEL, "--space", "shop") == 0
        assert [sale.item for sale in node.space("shop").table("sales", Sale).values()] == ["z", "a", "z", "a"]


@pytest.mark.parametrize("words", [(), MODEL, ("--json",), ("--format", "jsonl", *MODEL)])
async def test_an_export_is_imported_as_equal_records(words: tuple[str, ...], capsys: Capture) -> None:
    async with serving() as node:
        node.table("sales", Sale).update({**SALES, "deleted": SALES["007"]})
        del node.table("sales", Sale)["deleted"]
        assert await gossamer("table", "export", "sales", *words) == 0
        out, err = capsys.readouterr()
        assert not err
        assert await load(out.encode(), "--id", "id", table="copy") == 0
        assert dict(node.table("copy", Sale)) == SALES


@pytest.mark.parametrize(
    ("row", "text"),
    [
        (b"rum,\x1b[2J", "row 3, column 'unit_price': '\\x1b[2J' is not a number"),
        (b"x" * 300_000 + b",1", "row 3: item"),
    ],
    ids=["by the command", "by the node"],
)
async def test_one_refused_row_writes_nothing(row: bytes, text: str, capsys: Capture) -> None:
    async with serving() as node:
        assert await load(b"item,unit_price\ntea,1\n" + row, "--space", "shop") == 2
        err = capsys.readouterr().err
        assert text in err
        assert err.endswith("nothing was written\n")
        assert await gossamer("table", "export", "sales", "--space", "shop") == 1
        assert "no space 'shop'" in capsys.readouterr().err
        assert not node.space("shop").value


@pytest.mark.parametrize("name", ["", "$gossamer/sales"])
async def test_an_import_needs_the_name_of_a_table(name: str, capsys: Capture) -> None:
    assert await load(SAVED, "--id", "no", table=name) == 2
    assert "reserved" in capsys.readouterr().err


async def test_an_export_names_what_it_leaves_out(capsys: Capture) -> None:
    async with serving() as node:
        node.map("sales")["bad"] = {"item": "rum", "unit_price": "dear"}
        node.map("sales")["newer"] = {"item": "tea", "unit_price": "1", "till": 2}
        assert await gossamer("table", "export", "sales", *MODEL) == 1
        out, err = capsys.readouterr()
        assert out == "\ufeffid,item,unit_price,votes,note,tags\r\nnewer,tea,1,0,,[]\r\n"
        assert "record 'bad': unit_price" in err
        assert "left out: till" in err


async def test_only_a_table_that_had_records_gives_an_empty_export(capsys: Capture) -> None:
    async with serving() as node:
        node.table("sales", Sale).update(SALES)
        node.counter("hits").increment()
        for name, text in (("sale", "no table 'sale'; its tables and maps are: sales"), ("hits", "is a counter")):
            assert await gossamer("table", "export", name) == 1
            out, err = capsys.readouterr()
            assert not out
            assert text in err
        node.table("sales", Sale).clear()
        assert await gossamer("table", "export", "sales") == 0
        assert capsys.readouterr().out == "\ufeffid\r\n"


async def test_an_export_works_from_another_machine(capsys: Capture) -> None:
    Path("secret").write_text(secret := "s" * 32)  # noqa: ASYNC240
    async with Node(secret=secret, **LOCAL) as node:
        node.table("sales", Sale).update(SALES)
        joining = ("--join", node.addresses[0], "--secret-file", "secret")
        assert await gossamer("table", "export", "sales", "--json", *joining) == 0
        assert [json.loads(line)["id"] for line in capsys.readouterr().out.splitlines()] == [*SALES]


@pytest.mark.parametrize(
    ("item", "encoding"),
    [
        ("Jiří Dvořák", "cp1250"),
        ("Ayşe Yılmaz", "cp1254"),
        ("Erdős", "cp1250"),
        ("Zoë", "mac_roman"),
        ("Café", "cp1252"),
    ],
    ids=["Czech", "Turkish", "Hungarian", "Mac Roman", "Western"],
)
async def test_a_file_in_a_code_page_is_imported_only_with_its_encoding(
    item: str, encoding: str, capsys: Capture
) -> None:
    content = f"no;item;unit_price\r\n1;tea;1\r\n2;{item};1\r\n".encode(encoding)
    async with serving() as node:
        sales = node.table("sales", Sale)
        assert await load(content, "--id", "no") == 2
        error = capsys.readouterr().err
        assert "in.csv: line 3: this line is not valid UTF-8" in error
        assert "--encoding" in error
        assert not sales
        assert await load(content, "--id", "no", "--encoding", encoding) == 0
        assert sales["2"].item == item


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le"])
async def test_a_unicode_file_is_not_read_in_a_code_page(encoding: str, capsys: Capture) -> None:
    async with serving() as node:
        sales = node.table("sales", Sale)
        assert await load("no;item;unit_price\n1;Zoë;1\n".encode(encoding), "--id", "no", "--encoding", "cp1252") == 2
        assert "leave out --encoding" in capsys.readouterr().err
        assert not sales
        assert await load(b"no;item;unit_price\n1;Zoe;1\n", "--id", "no", "--encoding", "cp1252") == 0


@pytest.mark.parametrize("way", ["running node", "stopped node", "standard input"])
async def test_an_invalid_byte_at_the_end_of_a_large_file_writes_nothing(
    way: str, capsys: Capture, monkeypatch: pytest.MonkeyPatch
) -> None:
    rows = "".join(f"{number};{'tea' * 400};1\n" for number in range(2500))
    content = f"no;item;unit_price\n{rows}last;Dvořák;1\n".encode("cp1250")
    assert len(content) > 2 * max(HEAD_CHARS, PART_BYTES)
    Path("in.csv").write_bytes(content)  # noqa: ASYNC240
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(content)))
    command = ["table", "import", "sales", "-" if way == "standard input" else "in.csv", *MODEL, "--id", "no"]
    options: dict[str, Any] = {"data": "data", "extensions": [ControlSocket], **LOCAL}

    async with Node(**options):
        if way != "stopped node":
            assert await gossamer(*command) == 2
    if way == "stopped node":
        assert await gossamer(*command) == 2

    error = capsys.readouterr().err
    assert "line 2502: this line is not valid UTF-8" in error
    assert "--encoding" in error
    async with Node(**options) as node:
        assert not node.table("sales", Sale)


async def test_a_model_is_loaded_from_a_file_that_prints(capsys: Capture) -> None:
    source = "import msgspec\nprint('hello')\nclass Till(msgspec.Struct):\n    id: int\n"
    Path("till_models.py").write_text(source)  # noqa: ASYNC240
    async with serving() as node:
        node.map("tills")["a"] = {"id": 1}
        assert await gossamer("table", "export", "tills", "--model", "till_models.py:Till") == 0
        assert capsys.readouterr().out == "\ufeffrecord_id,id\r\na,1\r\n"
        for model, text in (
            ("till_models:Til", "did you mean 'Till'"),
            ("till_models", "such as app:Sale"),
            ("no_models:Till", "no file or module"),
            ("till_models:msgspec", "not a valid table model"),
        ):
            assert await gossamer("table", "export", "tills", "--model", model) == 2
            assert text in capsys.readouterr().err


def exchange(parts: Any) -> Iterator[Any]:
    outline = outline_of(model_of(Sale)).encode()
    return Client(Path("data")).exchange("table-import", parts, table="sales", outline=outline)


def packed(count: int) -> list[bytes]:
    return [msgspec.msgpack.encode((None, model_of(Sale).checked(SALES["007"], {})))] * count


@pytest.mark.parametrize("node_stops", [False, True])
async def test_the_node_finishes_an_import_whose_command_has_ended(node_stops: bool) -> None:
    def disconnect_at_first_write() -> None:
        with closing(exchange([packed(50)])) as answers:
            next(answer for answer in answers if answer.get("stage") == "writing")

    async with serving() as node, asyncio.timeout(NEVER_S):
        await asyncio.to_thread(disconnect_at_first_write)
        while not node_stops and len(node.table("sales", Sale)) < 50:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
    async with Node(data="data", **LOCAL) as node:
        assert len(node.table("sales", Sale)) == 50


async def test_a_second_run_completes_an_import_without_ids(capsys: Capture, monkeypatch: pytest.MonkeyPatch) -> None:
    write = inside.write_for_one_turn(_Import)

    def fail_after_some(job: _Import, *arguments: Any) -> None:
        if job.written >= 3:
            raise InvalidValue("the disk has failed")
        write(job, *arguments)

    prices = [*range(10), 9]
    content = b"item,unit_price\n" + b"".join(b"tea,%d\n" % price for price in prices)
    async with serving() as node:
        with monkeypatch.context() as patch:
            patch.setattr(_Import, "_write_for_one_turn", fail_after_some)
            assert await load(content) == 1
        stored = len(node.table("sales", Sale))
        assert 0 < stored < len(prices)
    async with serving() as node:
        sales = node.table("sales", Sale)
        assert await load(content, table="other") == await load(content, "--dry-run") == 0
        assert await load(content, "--unique", "unit_price") == 2
        assert len(node.table("other", Sale)) == len(prices)
        capsys.readouterr()
        assert await load(content) == 0
        assert capsys.readouterr().out == f"{len(prices) - stored} added, 0 updated\n"
        assert [sale.unit_price for sale in sales.values()] == prices
        assert await load(content) == 0
        assert [sale.unit_price for sale in sales.values()] == prices * 2
        now = datetime.now().astimezone()
        assert sales.expire(before=now - timedelta(hours=1)) == 0
        assert sales.expire(before=now + timedelta(hours=1)) == 2 * len(prices)


async def test_an_upload_that_breaks_off_writes_nothing() -> None:
    def parts() -> Iterator[list[bytes]]:
        yield from [packed(1)] * 20  # more than the window, so the node has read some
        raise EOFError

    async with serving() as node:
        with pytest.raises(EOFError):
            await asyncio.to_thread(list, exchange(parts()))
    async with Node(data="data", **LOCAL) as node:
        assert not node.table("sales", Sale)


async def test_a_table_may_exceed_the_backlog_and_the_window(capsys: Capture, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("gossamer.mesh.control.requests.table_file_requests.TURN_S", 0.01)
    async with serving(config=SMALL_BACKLOG):
        assert await load(b"item,unit_price\n" + (b"x" * 10_000 + b",1\n") * 400) == 0
        capsys.readouterr()
        assert await gossamer("table", "export", "sales", "--json") == 0
        ids = [json.loads(line)["id"] for line in capsys.readouterr().out.splitlines()]
        assert len(ids) == 400
        assert ids == sorted(set(ids))


async def test_a_bad_last_row_writes_none_of_the_rows_that_were_sent(
    capsys: Capture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("gossamer.crdt.table_files.sheet.BATCH_ROWS", 2)
    monkeypatch.setattr("gossamer.mesh.cli.input.table_upload.PART_BYTES", 1)
    rows = b"no,item,unit_price\n" + b"".join(b"%d,tea,1\n" % number for number in range(40))
    async with serving():
        assert await load(rows + b"0,rum,1\n", "--id", "no") == 2
        assert "row 42, column 'no': row 2 has the id '0' too" in capsys.readouterr().err
    async with Node(data="data", **LOCAL) as node:
        assert not node.table("sales", Sale)


async def test_an_import_beyond_the_spool_writes_nothing(capsys: Capture, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("gossamer.mesh.control.requests.table_file_requests.SPOOL_BYTES_MAX", 10)
    async with serving() as node:
        assert await load(SAVED, "--id", "no") == 1
        assert "nothing was written. Split the file" in capsys.readouterr().err
        assert not node.table("sales", Sale)


async def test_an_import_is_read_back_from_a_spool_on_disk(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("gossamer.transport.runtime.file_spool.MEMORY_BYTES_MAX", 0)
    monkeypatch.setattr("gossamer.mesh.cli.input.table_upload.PART_BYTES", 1)
    async with serving() as node:
        assert await load(SAVED, "--id", "no") == 0
        assert dict(node.table("sales", Sale)) == SALES


@pytest.mark.posix
async def test_a_named_pipe_is_imported() -> None:
    os.mkfifo("pipe")
    async with serving() as node:
        writing = asyncio.create_task(asyncio.to_thread(Path("pipe").write_bytes, SAVED))
        assert await gossamer("table", "import", "sales", "pipe", *MODEL, "--id", "no") == 0
        await writing
        assert dict(node.table("sales", Sale)) == SALES


async def test_an_endless_pipe_is_refused(capsys: Capture, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("gossamer.mesh.cli.input.table_upload.PIPE_BYTES_MAX", 10)
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(SAVED)))
    async with serving():
        assert await gossamer("table", "import", "sales", "-", *MODEL) == 2
        assert "split it" in capsys.readouterr().err


async def test_no_request_replaces_a_whole_record() -> None:
    whole = msgspec.msgpack.encode(("007", model_of(Sale).checked(SALES["008"], {})))
    async with serving() as node:
        node.table("sales", Sale).update(SALES)
        with pytest.raises(Refused, match="would reset the fields"):
            await asyncio.to_thread(list, exchange([[whole]]))
        assert dict(node.table("sales", Sale)) == SALES


@pytest.mark.parametrize("flags", [(), ("--update",)], ids=["plain", "--update"])
async def test_an_update_writes_only_the_columns_of_the_file(flags: tuple[str, ...], capsys: Capture) -> None:
    async with serving() as node:
        sales = node.table("sales", Sale)
        sales.update(SALES)
        assert await load(b"no,unit_price\n007,5\n", "--id", "no", *flags, "--dry-run") == 0
        assert capsys.readouterr() == ("0 would be added, 1 would be updated\n", "")
        assert dict(sales) == SALES
        assert await load(b"no,unit_price\n007,5\n", "--id", "no", *flags) == 0
        assert sales["007"] == Sale("Café", Decimal(5), 3, tags={"a"})
        lines = b'{"no": "007", "votes": 9}\n{"no": "009", "item": "rum", "unit_price": 1}'
        assert await load(lines, "--id", "no", *flags) == 0
        assert capsys.readouterr().out.endswith("1 added, 1 updated\n")
        assert dict(sales) == SALES | {"007": Sale("Café", Decimal(5), 9, tags={"a"}), "009": Sale("rum", Decimal(1))}
        assert await load(b"no,votes\n007,\n", "--id", "no", *flags) == 0
        assert sales["007"].votes == 0


async def test_an_update_with_an_unknown_id_and_too_few_columns_writes_nothing(capsys: Capture) -> None:
    async with serving() as node:
        node.table("sales", Sale).update(SALES)
        assert await load(b"no,unit_price\n007,5\n070,5\n", "--id", "no", "--update") == 2
        assert "row 3, column 'no': no record with this id has the field 'item'" in capsys.readouterr().err
        assert await load(b"unit_price\n5\n", "--update") == 2
        assert "needs --id" in capsys.readouterr().err
        assert dict(node.table("sales", Sale)) == SALES


@dataclass
class Stay:
    first: int
    last: int
    nights: int = 0
    guests: int = 1

    def __post_init__(self) -> None:
        if self.last < self.first:
            raise ValueError("it ends before it begins")
        self.nights = self.last - self.first


async def test_an_update_is_checked_with_the_stored_fields(capsys: Capture) -> None:
    words = ("--id", "no", "--update", "--model", f"{__name__}:Stay")
    async with serving() as node:
        stays = node.map("sales")
        stays["a"] = {"first": 3, "last": 5, "nights": 2, "of_a_later_version": 1}
        assert await load(b"no,last\na,2\n", *words) == 2
        assert "row 2: it ends before it begins" in capsys.readouterr().err
        assert await load(b"no,last\na,7\n", *words) == 0
        assert stays.value["a"] == {"first": 3, "last": 7, "nights": 4, "of_a_later_version": 1}
        assert await load(b"no,guests\na,1\n", *words) == 0
        assert stays.value["a"]["guests"] == 1


async def test_an_update_keeps_what_was_written_since_the_command_read_the_record() -> None:
    outline = outline_of(model_of(Sale)).encode()
    stale = model_of(Sale).checked(Sale("old", Decimal(5)), {})
    parts = [[msgspec.msgpack.encode(("007", stale, ["unit_price"]))]]
    async with serving() as node:
        node.table("sales", Sale).update(SALES)
        await asyncio.to_thread(
            list, Client(Path("data")).exchange("table-update", parts, table="sales", outline=outline)
        )
        assert node.table("sales", Sale)["007"] == Sale("Café", Decimal(5), 3, tags={"a"})


@dataclass
class Flat:
    item: str
    count: int = 1


async def test_an_export_of_flat_records_has_the_defaults_of_the_model(capsys: Capture) -> None:
    async with serving() as node:
        node.map("flat")["a"] = {"item": "=tea", "till": 2}
        node.map("flat")["b"] = {"item": "rum", "count": -3}
        assert await gossamer("table", "export", "flat", "--model", f"{__name__}:Flat") == 0
        out, err = capsys.readouterr()
        assert out == "\ufeffid,item,count\r\na,'=tea,1\r\nb,rum,-3\r\n"
        assert "left out: till" in err


async def test_a_full_disk_for_temporary_files_is_named(capsys: Capture, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr("gossamer.crdt.table_files.ids.SeenIds.add", fail)
    async with serving():
        assert await load(SAVED, "--id", "no") == 1
        assert "in.csv: No space left on device — nothing was written" in capsys.readouterr().err


@pytest.mark.parametrize(("stage", "text"), [("reading", "nothing was written"), ("writing", "finishes the import")])
async def test_ctrl_c_says_what_the_table_gets(
    stage: str, text: str, capsys: Capture, monkeypatch: pytest.MonkeyPatch
) -> None:
    def interrupt(_: object, now: str, done: int, total: int) -> None:
        if now == stage:
            raise KeyboardInterrupt

    monkeypatch.setattr("gossamer.mesh.cli.output.progress.ProgressLine.__call__", interrupt)
    async with serving():
        assert await load(SAVED, "--id", "no") == 130
        assert text in capsys.readouterr().err
    async with Node(data="data", **LOCAL) as node:
        assert dict(node.table("sales", Sale)) == (SALES if stage == "writing" else {})


async def test_missing_adds_only_the_records_that_the_table_lacks(capsys: Capture) -> None:
    async with serving() as node:
        sales = node.table("sales", Sale)
        sales.update(SALES)
        del sales["007"]
        sales["008"] = corrected = Sale("rum", Decimal(1), note="corrected")
        assert await load(SAVED, "--id", "no", "--missing", "--dry-run") == 0
        assert capsys.readouterr().out == "1 would be added, 1 would be kept\n"
        assert "007" not in sales
        for summary in ("1 added, 1 kept\n", "0 added, 2 kept\n"):
            assert await load(SAVED, "--id", "no", "--missing") == 0
            out, err = capsys.readouterr()
            assert out == summary and "reset" not in err
            assert dict(sales) == {"007": SALES["007"], "008": corrected}


@pytest.mark.parametrize("words", ["--missing", "--missing --update --id no", "--date-format DD.MM.YY"])
async def test_a_misused_option_is_named(words: str, capsys: Capture) -> None:
    assert await load(SAVED, *words.split()) == 2
    assert words.split(maxsplit=1)[0] in capsys.readouterr().err


@pytest.mark.parametrize(
    ("words", "content", "summary", "price"),
    [
        (["--missing"], b"no,item,unit_price\n1,tea,5\n", "0 added, 0 kept, 1 undeleted\n", 2),
        (["--update"], b"no,unit_price\n1,5\n", "0 added, 0 updated, 1 undeleted and updated\n", 5),
        ([], b"no,item,unit_price,note\n1,tea,5,hot\n", "0 added, 0 updated, 1 undeleted and updated\n", 5),
    ],
)
async def test_an_import_undeletes_and_keeps_concurrent_edits(
    words: list[str], content: bytes, summary: str, price: int, capsys: Capture
) -> None:
    async with serving() as node:
        sales = node.table("sales", Sale, trash=True)
        sales["1"] = Sale("tea", Decimal(2), note="hot")
        async with Node("tablet", data="tablet", bootstrap=node.addresses, **LOCAL) as tablet:
            await eventually(lambda: "1" in tablet.table("sales", Sale))
            await node.space().confirm("all", timeout=None)
            # Nothing is awaited between these writes, so they are concurrent.
            with tablet.table("sales", Sale).edit("1") as sale:
                sale.votes += 1
            del sales["1"]
            await tablet.space().confirm("all", timeout=None)
        assert await load(content, "--id", "no", *words, "--dry-run") == 0
        out, err = capsys.readouterr()
        assert out.replace("would be ", "") == summary
        assert not err
        assert list(sales.deleted()) == ["1"]
        assert await load(content, "--id", "no", *words) == 0
        assert capsys.readouterr().out == summary
        assert dict(sales) == {"1": Sale("tea", Decimal(price), votes=1, note="hot")}


@pytest.mark.parametrize("options", [{}, {"secret": "a secret for imports"}, {"mesh": "shop", "keeper": False}])
async def test_an_import_into_a_stopped_directory_meets_no_node_and_replicates_later(options: dict[str, Any]) -> None:
    async with Node("member", **LOCAL, **options) as member:
        async with Node("desk", data="data", bootstrap=member.addresses, **LOCAL, **options) as desk:
            await desk.space().ready()
            desk.table("sales", Sale)["old"] = Sale("tea", Decimal(1))
        settings = stored_settings()
        assert await load(SAVED, "--id", "no", "--confirm", "one") == 3
        assert await load(SAVED, "--id", "no") == 0
        assert stored_settings() == settings and not Path("data/control.sock").exists()  # noqa: ASYNC240
        assert not member.table("sales", Sale).keys() & SALES.keys()
        assert "wrong-secret" not in str(member.explain())

        async with Node(data="data", **LOCAL, **options):  # it finds the member by the stored address
            await eventually(lambda: member.table("sales", Sale) == SALES | {"old": Sale("tea", Decimal(1))})


def stored_settings() -> dict[tuple[str, bytes], bytes]:
    with closing(SqliteStorage("data")) as storage:
        rows = {(table, key): value for table in ("node", "known") for key, value in storage.scan(table, b"")}
    del rows["node", b"incarnation"], rows["node", b"lineage"]
    return rows


@pytest.mark.parametrize("was_shared", [False, True])
async def test_an_import_creates_no_directory_and_opens_none_that_is_in_use(capsys: Capture, was_shared: bool) -> None:
    assert await load(SAVED, "--id", "no") == 3
    assert not any(Path("data").iterdir())  # noqa: ASYNC240
    if was_shared:
        Path("data", data_directories.HOST_LOCK).touch()  # noqa: ASYNC240
    async with Node(data="data", **LOCAL):
        assert await load(SAVED, "--id", "no") == 3
    assert "has no control socket" in capsys.readouterr().err


@pytest.mark.posix
async def test_an_import_waits_for_a_host_that_has_started_since_it_found_none(monkeypatch: pytest.MonkeyPatch) -> None:
    socket = Path("data/control.sock")
    hidden = Path("data/hidden")

    def find_no_node(*_: object) -> None:
        socket.rename(hidden)  # as while a host has opened the database, and does not listen yet
        raise NoNode("no node runs", "start one")

    def listen(_: Path) -> bool:
        hidden.rename(socket)
        return True

    async with HostingClient(data="data", node=LOCAL, secret="a secret for imports") as host:
        monkeypatch.setattr("gossamer.mesh.cli.commands.tables.client_of", find_no_node)
        monkeypatch.setattr(data_directories, "has_host", listen)
        assert await load(SAVED, "--id", "no") == 0
        assert await host.table("sales", Sale).select() == SALES
