"""A file gives the records from which it was made, whether an export or a spreadsheet has saved it."""

from __future__ import annotations

import csv
import io
import json
import re
from dataclasses import dataclass, field, fields
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from enum import Enum, IntEnum, IntFlag
from ipaddress import IPv4Address
from pathlib import PurePosixPath
from typing import Annotated, Any, Literal
from uuid import UUID

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossamer.crdt import Counter, Text
from gossamer.crdt.table_files.columns import Columns, id_column_beside
from gossamer.crdt.table_files.writing import CsvWriter, JsonLinesWriter
from gossamer.crdt.tables.model import model_of
from tests.crdt.table_files.support import read_table


class Payment(Enum):
    CASH = "cash"
    CARD = "card"


class Level(IntEnum):
    LOW = -1
    HIGH = 1


class Rights(IntFlag):
    READ = 1
    WRITE = 2


@dataclass(frozen=True)
class Line:
    name: str
    price: Decimal
    code: bytes


TEXTS = st.text("=+-@'\t\r\n \",;|1.Eé\x00\u2028\ufeff", max_size=5) | st.text(max_size=5)
TEXTS |= st.sampled_from(["null", "true", "NaN", "007", "-5", "[1]", "1,234", "sep=;", "$bytes", "1.23E+11"])
INTS = st.integers(-(1 << 63), (1 << 64) - 1)
FLOATS = st.floats(allow_nan=False) | st.sampled_from([1.234, -12.125])
DECIMALS = st.decimals(allow_nan=False) | st.decimals(-999, 999, places=3)
ZONES = st.sampled_from([None, UTC, timezone(-timedelta(hours=3, minutes=30))])
PLAIN = st.recursive(
    st.none() | st.booleans() | INTS | FLOATS | TEXTS | st.binary(max_size=4),
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(TEXTS, inner, max_size=2),
    max_leaves=4,
)
LINES = st.builds(Line, TEXTS, DECIMALS, st.binary(max_size=4))
TYPES: list[tuple[Any, st.SearchStrategy[Any]]] = [
    (str, TEXTS),
    (int, INTS),
    (float, FLOATS),
    (Decimal, DECIMALS),
    (bool, st.booleans()),
    (bytes, st.binary(max_size=6)),
    (date, st.dates()),
    (datetime, st.datetimes(datetime(2, 1, 1), datetime(9998, 1, 1), timezones=ZONES)),
    (time, st.times(timezones=ZONES)),
    (timedelta, st.timedeltas(timedelta(days=-9999), timedelta(days=9999))),
    (UUID, st.uuids()),
    (PurePosixPath, st.builds(PurePosixPath, TEXTS)),
    (IPv4Address, st.ip_addresses(v=4)),
    (Payment, st.sampled_from(Payment)),
    (Level, st.sampled_from(Level)),
    (Rights, st.builds(Rights, st.integers(0, 3))),
    (Literal["a", "A", "", "-"], st.sampled_from(["a", "A", "", "-"])),
    (Literal[1, "1"], st.sampled_from([1, "1"])),
    (Annotated[int, Counter], st.integers(-99, 99)),
    (Annotated[str, Text], TEXTS),
    (int | str, INTS | TEXTS),
    (int | float, INTS | FLOATS),
    (Any, PLAIN),
    (list[str], st.lists(TEXTS, max_size=2)),
    (set[int], st.sets(INTS, max_size=2)),
    (tuple[date, float], st.tuples(st.dates(), FLOATS)),
    (dict[int, Decimal], st.dictionaries(INTS, DECIMALS, max_size=2)),
    (Line, LINES),
    (list[Line], st.lists(LINES, max_size=2)),
]


def exported(cls: type, records: dict[str, Any], format: str, *, has_model: bool = True) -> bytes:
    columns = Columns(cls)
    id_name = id_column_beside(columns.names())
    names = columns.fields if has_model else [column.key for column in columns.fields]
    writer = CsvWriter(id_name, names) if format == "csv" else JsonLinesWriter(id_name)
    plains = [model_of(cls).checked(record, {}) for record in records.values()]
    return (writer.header() + writer.rows([*records], plains)).encode()


def imported(cls: type, content: bytes, id_name: str = "id") -> dict[str | None, Any]:
    return {entry.id: model_of(cls).record(entry.plain) for entry in read_table(content, cls, id_name).entries}


def cells_of(content: bytes, separator: str = ",") -> list[list[str]]:
    return list(csv.reader(io.StringIO(content.decode("utf-8-sig"), newline=""), delimiter=separator))


def is_formula(cell: str) -> bool:
    is_number = re.fullmatch(r"-[\d.]+([eE][-+]?\d+)?", cell)
    return not is_number and (cell.lstrip().startswith(tuple("=+-@")) or cell.startswith(tuple("\t\r")))


@pytest.mark.parametrize(("annotation", "values"), TYPES, ids=[str(annotation) for annotation, _ in TYPES])
def test_an_export_gives_equal_records_and_has_no_formula(annotation: Any, values: st.SearchStrategy[Any]) -> None:
    cls = msgspec.defstruct("Record", [("required", annotation), ("optional", annotation | None, None)])

    @given(st.dictionaries(TEXTS, st.builds(cls, values, st.none() | values), min_size=1, max_size=2))
    def check(records: dict[str, Any]) -> None:
        content = exported(cls, records, "csv")
        assert imported(cls, content) == records
        assert not [cell for row in cells_of(content) for cell in row if is_formula(cell)]
        assert imported(cls, exported(cls, records, "jsonl")) == records

    check()


@given(st.lists(st.sampled_from([*";\t\n'\" =@-+(a", "=1+1"])).map("".join))
def test_no_formula_appears_where_a_spreadsheet_splits_at_semicolons(text: str) -> None:
    cls = msgspec.defstruct("Record", [("text", str)])
    content = exported(cls, {"x": cls(text)}, "csv")
    assert imported(cls, content) == {"x": cls(text)}
    cells = re.split(r"[;\t\r\n]", content.decode("utf-8-sig"))
    assert not [cell for cell in cells if re.match(r'[ "]*([=@]|[-+].*\()', cell)]


@dataclass
class Defaults:
    id: int
    word: str = "todo"
    note: str = ""
    limit: int | None = 5


@given(st.dictionaries(TEXTS, st.builds(Defaults, INTS, TEXTS, TEXTS, st.none() | INTS), max_size=3))
def test_values_beside_defaults_and_a_field_id_are_kept(records: dict[str, Defaults]) -> None:
    assert imported(Defaults, exported(Defaults, records, "csv"), "record_id") == records


@pytest.mark.parametrize("format", ["csv", "jsonl"])
@pytest.mark.parametrize("serialize_by_alias", [False, True])
def test_a_pydantic_model_with_aliases_is_kept(format: str, serialize_by_alias: bool) -> None:
    pydantic = pytest.importorskip("pydantic")
    config = {"serialize_by_alias": serialize_by_alias, "strict": True, "extra": "forbid"}
    price = (Decimal, pydantic.Field(alias="Preis"))
    cls = pydantic.create_model("Item", __config__=config, price=price, at=(pydantic.AwareDatetime, ...))
    records = {"a": cls(Preis=Decimal("-4.20"), at=datetime(2026, 12, 31, tzinfo=UTC))}
    assert imported(cls, exported(cls, records, format)) == records
    assert imported(cls, b"id;PREIS;at\na;-4,20;31.12.2026 00:00 UTC") == records


@pytest.mark.parametrize("has_model", [True, False])
def test_an_export_is_what_excel_expects(has_model: bool) -> None:
    content = exported(Line, {"a": Line("=1+é", Decimal("-4.20"), b"\xf8")}, "csv", has_model=has_model)
    assert content == "\ufeffid,name,price,code\r\na,'=1+é,-4.20,'+A==\r\n".encode()


@dataclass
class Sale:
    item: str
    unit_price: Decimal
    count: int
    day: date
    at: datetime
    is_paid: bool
    payment: Payment
    note: str | None = None
    tags: list[str] = field(default_factory=list)


WORDS = st.text('abé€0 ,;\t"\n', max_size=6).map(lambda text: f"0{text}")
SALES = st.builds(
    Sale,
    item=WORDS,
    unit_price=st.decimals(-99_999, 99_999, places=3),
    count=st.integers(-(10**7), 10**7),
    day=st.dates(date(1900, 1, 1)),
    at=st.datetimes(datetime(1900, 1, 1)).map(lambda at: at.replace(second=0, microsecond=0)),
    note=st.none() | WORDS,
    tags=st.lists(WORDS, max_size=2),
)
# It proves the reading of each column.
PROOF = Sale("x", Decimal("4.20"), 1_234_567, date(2026, 4, 13), datetime(2026, 4, 13), True, Payment.CASH)


@dataclass
class Saving:
    """One way in which a spreadsheet saves a table."""

    separator: str
    encoding: str
    line_end: str
    marks: str  # between thousands, and before decimals
    is_grouped: bool
    day_format: str
    time_format: str
    case: Any
    quoting: int
    title: list[list[str]]
    declares_separator: bool
    has_empty_rows: bool
    empty_columns: int

    def cell(self, value: Any) -> str:
        match value:
            case bool():
                return self.case(str(value))
            case int() | Decimal():
                return format(value, "," if self.is_grouped else "").translate(str.maketrans(",.", self.marks))
            case datetime():
                return value.strftime(f"{self.day_format} {self.time_format}")
            case date():
                return value.strftime(self.day_format)
            case Payment():
                return self.case(value.value)
            case list():
                return json.dumps(value) if value else ""
        return value or ""

    def save(self, sales: list[Sale]) -> bytes:
        names = [part.name for part in fields(Sale)]
        rows = [*self.title, [self.case(name.replace("_", " ")) + " " for name in names]]
        for sale in sales:
            rows.append([self.cell(getattr(sale, name)) for name in names])
            if self.has_empty_rows:
                rows += [[], [""] * len(names)]
        text = io.StringIO(newline="")
        if self.declares_separator:
            text.write(f"sep={self.separator}{self.line_end}")
        for row in rows:
            line = io.StringIO(newline="")
            csv.writer(line, delimiter=self.separator, quoting=self.quoting).writerow(row + [""] * self.empty_columns)
            text.write(line.getvalue().removesuffix("\r\n") + self.line_end)
        return text.getvalue().encode(self.encoding)

    @property
    def named_encoding(self) -> str | None:
        """What the user has to give as ``--encoding``."""
        return None if self.encoding.startswith("utf") else self.encoding


SAVINGS = st.builds(
    Saving,
    separator=st.sampled_from(",;\t|"),
    encoding=st.sampled_from(["utf-8", "utf-8-sig", "utf-16", "utf-16-be", "cp1252"]),
    line_end=st.sampled_from(["\n", "\r\n", "\r"]),
    marks=st.sampled_from([",.", ".,", "\xa0,", "'."]),
    day_format=st.sampled_from(["%Y-%m-%d", "%d.%m.%Y", "%d/%m/%Y", "%m/%d/%Y", "%d-%b-%Y"]),
    time_format=st.sampled_from(["%H:%M", "%H:%M:%S", "%I:%M %p"]),
    case=st.sampled_from([str.lower, str.upper, str.title]),
    quoting=st.sampled_from([csv.QUOTE_MINIMAL, csv.QUOTE_ALL]),
    title=st.sampled_from([[], [["Sales, 2026; all tills"], []], [["Day", "Monday"]], [["[Draft]"]]]),
    empty_columns=st.integers(0, 2),
)


@given(st.lists(SALES, max_size=3), SAVINGS)
def test_a_table_is_read_as_a_spreadsheet_saves_it(sales: list[Sale], saving: Saving) -> None:
    entries = read_table(saving.save([*sales, PROOF]), Sale, encoding=saving.named_encoding).entries
    assert [model_of(Sale).record(entry.plain) for entry in entries] == [*sales, PROOF]
    step = 3 if saving.has_empty_rows else 1
    assert [entry.row for entry in entries] == [len(saving.title) + 2 + step * index for index in range(len(entries))]
