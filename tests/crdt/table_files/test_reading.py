"""Files that are refused, with the place and the remedy, and rare ones that are read."""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Annotated, Any, Literal

import msgspec
import pytest

from gossamer.crdt.table_files.problems import BadFile
from gossamer.crdt.tables.model import model_of
from tests.crdt.table_files.support import read_table
from tests.crdt.table_files.test_round_trip import Level, Line, Payment


@dataclass
class Item:
    name: str
    count: int = 1
    lines: list[Line] = field(default_factory=list)

    def __post_init__(self) -> None:
        if self.count == 13:
            raise ValueError("unlucky")


def seconds(number: float) -> timedelta:
    return timedelta(seconds=number)


def column(annotation: Any, *cells: str) -> list[Any]:
    cls = msgspec.defstruct("Record", [("name", str), ("value", annotation)])
    content = "name;value\n" + "".join(f"a;{cell}\n" for cell in cells)
    return [model_of(cls).record(entry.plain).value for entry in read_table(content.encode(), cls).entries]


@pytest.mark.parametrize(
    ("annotation", "cells", "values"),
    [
        (float, ["1,234", "0,5"], [1.234, 0.5]),
        (float, ["1,234", "0.5"], [1234, 0.5]),
        (float, ["1,234", "0,125"], [1.234, 0.125]),
        (int, ["1.234", "1.234.567", "3,00"], [1234, 1234567, 3]),
        (int, ["12,34,567", " \u22125 ", "+7"], [1234567, -5, 7]),
        (date, ["03/04/2026", "13/04/2026"], [date(2026, 4, 3), date(2026, 4, 13)]),
        (date, ["3/4/2026", "4/13/2026"], [date(2026, 3, 4), date(2026, 4, 13)]),
        (date, ["04/04/2026", "3.4.2026 00:00"], [date(2026, 4, 4), date(2026, 4, 3)]),
        (datetime, ["Dec 31, 2026", "2026/12/31 9:05"], [datetime(2026, 12, 31), datetime(2026, 12, 31, 9, 5)]),
        (time, ["12:30 AM", "12:30:01 pm"], [time(0, 30), time(12, 30, 1)]),
        (timedelta, ["25:30:00"], [timedelta(hours=25.5)]),
        (
            timedelta,
            ["0 days 01:30:00", "-1 day, 23:00:00", "-1 days +23:00:00.5"],
            [*map(seconds, (5400, -3600, -3599.5))],
        ),
        (Decimal, ["1.234,50 €", "-2,00\u00a0€", "3"], [Decimal("1234.50"), -2, 3]),
        (float, ["$1,234", "-$0.50", "$-1"], [1234, -0.5, -1]),
        (float | str, ["4,20", "on request", "1.234", "007"], [4.2, "on request", 1234, "007"]),
        (bool, ["WAHR", "no", "1"], [True, False, True]),
        (Level, ["high", "-1"], [Level.HIGH, Level.LOW]),
        (str, ["007", "'t Hooft", "'=1", "=1", ""], ["007", "'t Hooft", "=1", "=1", ""]),
        (str | None, ["", "'", "NA"], [None, "", "NA"]),
        (float | None, ["NA", " n/a", "#N/A", "NaN", "NULL", "1"], [None] * 5 + [1]),
        (date | None, ["NA", "NaT"], [None, None]),
        (Literal["EU", "NA"] | None, ["NA", "NULL"], ["NA", None]),
        (list[Decimal], ["[0.10000000000000000001]"], [[Decimal("0.10000000000000000001")]]),
    ],
)
def test_cells_are_read(annotation: Any, cells: list[str], values: list[Any]) -> None:
    assert column(annotation, *cells) == values


@pytest.mark.parametrize(
    ("annotation", "cells", "text"),
    [
        (Decimal, ["1,234"], "'1,234' can mean 1234, or a number with three decimals: write 1234 or 1,2340"),
        (int, ["5", "1.000"], "'1.000' can mean 1000, or"),
        (float, ["4,20", "4.20"], "does not have the decimal comma of '4,20' in row 2"),
        (int, ["1.23E+11"], "has lost digits"),
        (int, ["2,5"], "is not a whole number"),
        (int, ["9" * 5000], "more than 64 bits"),
        (int, [""], "the cell is empty"),
        (float, ["NaN"], "is not a number"),
        (float, ["1e999"], "too large"),
        (Decimal, ["4,20 kg"], "without a unit"),
        (date, ["03/04/2026"], "can mean 2026-04-03 or 2026-03-04: write it as 2026-12-31"),
        (date, ["13/04/2026", "04/13/2026"], "differently from '13/04/2026' in row 2"),
        (date, ["31.12.26"], "without its century"),
        (date, ["30.02.2026"], "not a valid calendar date"),
        (date, ["46387"], "is not a date"),
        (date, ["2026-12-31 14:30"], "has a time"),
        (time, ["25:00"], "is not a time"),
        (timedelta, ["1:30"], "is not a duration"),
        (bool, ["maybe"], "write TRUE or FALSE"),
        (Payment, ["cheque"], "write one of: cash, card"),
        (Literal["mb", "MB"], ["Mb"], "matches several choices"),
        (list[str], ["a, b"], "is not JSON"),
        (list[float], ["[NaN]"], "NaN cannot be stored"),
        (list[int], ["[" * 5000 + "]" * 5000], "too deep"),
        (list[int], ['[1, "a"]'], "value[1]: Expected `int`"),
        (Line, ['{"name": "", "price": 1, "code": "", "prize": 2}'], "no field 'prize'"),
        (Annotated[int, msgspec.Meta(ge=0)], ["-1"], ">= 0"),
    ],
)
def test_a_cell_is_refused_with_its_place(annotation: Any, cells: list[str], text: str) -> None:
    with pytest.raises(BadFile) as refused:
        column(annotation, *cells)
    assert str(refused.value).startswith(f"row {len(cells) + 1}, column 'value': ")
    assert text in str(refused.value)


@pytest.mark.parametrize(
    ("content", "id_name", "text"),
    [
        (b"", None, "no header"),
        (b"tea,1\nrum,2", None, "row 1: neither 'tea' nor a row below it names a field"),
        (b"name,cuont\ntea,1", None, "row 1, column 'cuont': the model has no such field: rename it to count"),
        (b"id,name\n1,tea", None, "give --id id"),
        (b"name,Name\ntea,rum", None, "column 'Name': an earlier column maps to the same field"),
        (b"no,name,no\n1,tea,2", "no", "column 'no': an earlier column maps to the same field"),
        (b"count\n1", None, "no column for the field 'name'"),
        (b"name\ntea", "no", "no column 'no' for the ids: give --id one of: name"),
        (b"no,name\n1,tea\n\n1,rum", "No", "row 4, column 'no': row 2 has the id '1' too"),
        (b"count,name\n01,tea\n1,rum", "count", "row 2 has the id '1' too"),
        (b"no,name\n4.01E+12,tea", "no", "row 2, column 'no': '4.01E+12' has lost digits"),
        (b"Name\nname,remark\ntea,x", None, "row 2, column 'remark': the model has no such field"),
        (b"no,name\n,tea", "no", "row 2, column 'no': the id is missing"),
        (b"name,count\ntea", None, "row 2: the file ends before the last cell"),
        (b"count,name\n1\n", None, "row 2: the row has only 1 of the header's 2 cells"),
        (b"name,count,lines\ntea,1,\nSource: the till\n", None, "row 3: the row has only 1 of the header's 3 cells"),
        (b"name,count\ntea,NA", None, "'NA' is not a number: fill in a value, or let the field be None"),
        (
            b",name\n2,tea\n5,rum",
            None,
            "row 2: '2' is in column A, which has no name: name the column, or remove it; if",
        ),
        (b"count,name\n1,tea,green\n2,rum,white", None, "row 2: the row has 3 cells"),
        (b"name,Name?\ntea,rum", None, "column 'Name?': an earlier column maps to the same field"),
        (b"name,count (kg)\ntea,1", None, "column 'count (kg)': the model has no such field"),
        (b'[{"name": "a"}]\n[{"name": "b"}]', None, "line 2: the file continues after its array"),
        (b'[{"name": "a"}\n {"name": "b"}]', None, "line 2: invalid JSON (Expecting ',' delimiter: character 2)"),
        (b'[{"name": "a"},]', None, "line 1: invalid JSON"),
        (b'[{"name": "a"}', None, "line 1: invalid JSON"),
        (b"count,name\n4,20,", None, "row 2: the row has 3 cells"),
        (b"name,,count\ntea,x,1", None, "row 2: 'x' is in column B, which has no name"),
        (b"name\ntea\nname\nrum", None, "row 3: the row repeats the header"),
        (b'name,count\n"tea,1\nrum,2', None, "row 2: a cell begins with a quote"),
        (b'sep=;\nTitle\n\nname;count\n"a\nb";1\nc;x', None, "row 5, column 'count'"),
        (b"name,count\ntea,13", None, "row 2: unlucky"),
        (b"PK\x03\x04", None, "workbook"),
        (b"name\n\x81", None, "line 2: this line is not valid UTF-8: save"),
        (b"name\ncaf\xc3\xa9\ncaf\xe9", None, "line 3: this line is not valid UTF-8: save"),
        (b'{"name": "a"}\n\n{"name": "b", "count": 1.5}', None, "line 3, field 'count': Expected `int`"),
        (b'{"name": "a"}\r{"name": }', None, "line 2: invalid JSON"),
        (b'{"name": "a", "name": "b"}', None, "line 1: an object has the key 'name' twice"),
        (b'[{"name": "a"}, {"name": "b", "x": 1}]', None, "item 2, field 'x': the model has no such field"),
        (b'[{"name": "a"}, {"count": 1}]', None, "item 2, field 'name': a required field is missing"),
        (b'[{"name": "a"}, 5]', None, "item 2: expected a JSON object"),
        (b'[{"name": "a", "no": true}]', "no", "an id must be a string or an integer"),
        (b'[{"name": "\\ud800"}]', None, "item 1, field 'name'"),
    ],
)
def test_a_file_is_refused(content: bytes, id_name: str | None, text: str) -> None:
    with pytest.raises(BadFile) as refused:
        read_table(content, Item, id_name)
    assert text in str(refused.value)


def test_objects_with_ever_new_keys_are_refused_before_they_fill_the_memory() -> None:
    with pytest.raises(BadFile, match="more than 1000 different keys"):
        read_table(b"".join(b'{"key%d": 1}\n' % number for number in range(2000)), Item)


def test_one_wrong_column_does_not_hide_another_problem() -> None:
    with pytest.raises(BadFile) as refused:
        read_table(b"name,count,lines\n" + b"tea,x,\n" * 100 + b"tea,1,x\n", Item)
    assert refused.value.count == 101
    assert [problem.row for problem in refused.value.shown] == [2, 3, 4, 5, 6, 102]


@pytest.mark.parametrize(
    ("content", "notice"),
    [
        (b"Prices\nname;price;code\ntea;1;", "the header is row 2"),
        (b"name,price,code\ntea,1.234,", "the point of '1.234' is read as a decimal point"),
        (b"name,price,code\n4.01E+12,1,", "may be a number that has lost digits"),
    ],
)
def test_an_assumption_has_a_notice(content: bytes, notice: str) -> None:
    (shown,) = read_table(content, Line).notices
    assert notice in shown


@pytest.mark.parametrize(
    ("row", "net"),
    [(b'1.234,"0,5",1', 1234), (b'"1,234",0.5,1', 1234), (b'"1,234","0,5",1', 1.234), (b"2.000,1.5,1", 2)],
)
def test_another_column_proves_the_decimal_mark(row: bytes, net: float) -> None:
    cls = msgspec.defstruct("Record", [("net", float), ("tax", float), ("tip", float)])
    assert read_table(b"net,tax,tip\n" + row, cls).entries[0].plain["net"] == net


@pytest.mark.parametrize("row", [b'1.234,"0,5",0.5', b'"1,234","0,5",0.5', b'"1,234",1,1'])
def test_columns_that_disagree_prove_no_decimal_mark(row: bytes) -> None:
    cls = msgspec.defstruct("Record", [("net", float), ("tax", float), ("tip", float)])
    with pytest.raises(BadFile, match="can mean 1234, or"):
        read_table(b"net,tax,tip\n" + row, cls)


def test_a_single_column_keeps_its_commas() -> None:
    cls = msgspec.defstruct("Record", [("price", float)])
    assert read_table(b"Price\n4,20", cls).entries[0].plain == {"price": 4.2}


def test_a_single_column_loses_the_empty_ones_after_it() -> None:
    assert read_table(b"name\t\t\ntea\t\t", Item).entries[0].plain["name"] == "tea"


def test_each_error_of_pydantic_has_its_column() -> None:
    pydantic = pytest.importorskip("pydantic")
    name = (str, pydantic.Field(min_length=2))
    cls = pydantic.create_model("Record", name=name, count=(int, pydantic.Field(gt=0, alias="Anzahl")))
    with pytest.raises(BadFile) as refused:
        read_table(b"Name,Anzahl\na,0", cls)
    assert [(problem.row, problem.column) for problem in refused.value.shown] == [(2, "Name"), (2, "Anzahl")]
    assert refused.value.shown[1].text == "Input should be greater than 0"


@dataclass
class Booking:
    text: str
    amount: Decimal
    day: date | None = None
    is_open: bool = False


def texts_of(content: bytes, **options: Any) -> list[str]:
    return [entry.plain["text"] for entry in read_table(content, Booking, **options).entries]


def test_two_currencies_in_a_column_are_refused() -> None:
    with pytest.raises(BadFile, match=r"row 3, column 'value'.*different currency"):
        column(Decimal, "1,00 €", "1,00 CHF")


@pytest.mark.parametrize("last", ["Summe;3,30;", "Grand total;3,30;1.2.2026", ";3,30;1.2.2026", "all;3,30;"])
def test_a_row_of_totals_is_refused(last: str) -> None:
    rows = "text;amount;day\ntea;1,10;1.2.2026\nmilk;2,20;1.2.2026\n"
    with pytest.raises(BadFile, match=r"row 4, column 'amount'.* sum"):
        texts_of((rows + last).encode())
    assert len(texts_of((rows + "cake;3,30;1.2.2026").encode())) == 3
    assert len(texts_of((rows + last.replace("3,30", "3,40")).encode())) == 3


@pytest.mark.parametrize("line_end", ["\r\n", "\n", "\r"])
@pytest.mark.parametrize(
    ("text", "encoding"),
    [
        ("Michał z Łodzi", "cp1250"),
        ("Wałęsa", "cp1250"),
        ("Москва", "cp1251"),
        ("Jiří Dvořák", "cp1250"),
        ("Erdős Ernő", "iso-8859-2"),
        ("Ayşe Yılmaz", "cp1254"),
        ("Zoë Müller", "mac_roman"),
        ("Café", "cp1252"),
        ("東京", "shift_jis"),
    ],
)
def test_another_code_page_is_refused_until_it_is_named(text: str, encoding: str, line_end: str) -> None:
    content = f"text;amount{line_end}{text};1{line_end}".encode(encoding)
    with pytest.raises(BadFile, match=r"line 2.*--encoding"):
        texts_of(content)
    assert texts_of(content, encoding=encoding) == [text]


def test_a_line_that_the_named_encoding_cannot_read_is_refused() -> None:
    with pytest.raises(BadFile, match="line 3: this line is not valid CP1252: check --encoding"):
        texts_of("text;amount\ntea;1\nšťáva;2\n".encode("cp1250"), encoding="cp1252")


def test_the_signs_of_windows_1252_are_read() -> None:
    texts = ["12 m³", "£5", "¿Qué?", "½ l", "Größe", "créée", "N°5", "œuf – 2 €"]
    content = "".join(["text;amount\n", *(f"{text};1\n" for text in texts)]).encode("cp1252")
    assert texts_of(content, encoding="cp1252") == texts


@pytest.mark.parametrize(
    "content",
    [
        ",text,amount\n0,tea,1\n1,,\n2,milk,2\n",
        "text,amount\ntea,1,\nmilk,2,\n",
        '[{"text": "tea", "amount": 1, "is_open": 1}, {"text": "milk", "amount": 2, "is_open": 0}]',
    ],
)
def test_the_files_of_pandas_banks_and_sqlite_are_read(content: str) -> None:
    assert texts_of(content.encode()) == ["tea", "milk"]


def test_a_row_with_an_id_is_a_record_and_a_rounded_total_is_none() -> None:
    assert len(texts_of(b"id,text,amount\na,x,5\nb,y,5\nc,,10", id_name="id")) == 3
    with pytest.raises(BadFile, match=r"\bsum\b"):
        texts_of(b"text,amount\ntea,4.75\nmilk,4.75\nTotal,9.51")


@dataclass
class Sale:
    item: str
    day: date
    amount: Decimal


@pytest.mark.parametrize(
    ("row", "named"),
    [
        ("Total,,3.30", "so the row 'Total | 3.30' is a total"),
        ("Összesen,,3.30", "so the row 'Összesen | 3.30' is a total"),
        ("Total,,9.99", "the row 'Total | 9.99' does not fit"),
        (",Total:,3.30", "so the row 'Total: | 3.30' is a total"),
        ("Total,3.30", "remove 'Total | 3.30' if it is not a record"),
        ("Prices include tax,,", "the row 'Prices include tax' does not fit"),
    ],
)
def test_a_row_that_is_no_record_is_named_once_and_as_a_whole(row: str, named: str) -> None:
    content = f"item,day,amount\ntea,2027-01-04,1.10\ncake,2027-01-05,2.20\n{row}\n"
    with pytest.raises(BadFile, match=r"^row 4") as refused:
        read_table(content.encode(), Sale)
    assert named in str(refused.value)
    assert refused.value.count == 1


@pytest.mark.parametrize(
    ("rows", "totals"),
    [
        ("a,1 b,2 Subtotal,3 c,4 d,5 Subtotal,9 Total,12", [4, 7, 8]),
        ("a,1 b,2 Total,3 c,4", [4]),
        ("Total,3 a,1 b,2", [2]),
        ("a,1 b,2 Sumatra,3 Total,50 c,4", []),
    ],
    ids=["subtotals", "in the middle", "at the top", "records"],
)
def test_totals_that_fit_the_model_are_refused_in_any_row(rows: str, totals: list[int]) -> None:
    content = "\n".join(["text,amount", *rows.split()]).encode()
    if not totals:
        assert len(texts_of(content)) == len(rows.split())
        return
    with pytest.raises(BadFile, match="is a total") as refused:
        texts_of(content)
    assert [problem.row for problem in refused.value.shown] == totals


@pytest.mark.parametrize(
    ("content", "cause"),
    [
        ('[{"text": "tea"},]', "trailing comma"),
        ('[{"text": "tea",}]', "trailing comma"),
        ('// sales\n[{"text": "tea"}]', "comment"),
        ('```json\n[{"text": "tea"}]\n```', "code fence"),
        ("[{'text': 'tea'}]", "double quotes"),
        ('[{"text": "tea"}', "complete"),
    ],
)
def test_invalid_json_is_refused_with_its_cause(content: str, cause: str) -> None:
    with pytest.raises(BadFile, match=rf"line 1: invalid JSON.*{cause}"):
        texts_of(content.encode(), file_name="sales.json")


@dataclass
class Address:
    city: str
    floor: int = 0


@dataclass
class Customer:
    name: str
    address: Address | None = None
    prices: dict[str, int] | None = None
    points: int = 0


@pytest.mark.parametrize(
    ("content", "changed"),
    [
        ("id,name,address,points\na,Bo\n", {"name": "Bo"}),
        ("id,name,address,points\na,Bo,\n", {"name": "Bo", "address": None}),
        ('{"id": "a", "address": {"city": "Ulm"}}', {"address": {"city": "Ulm", "floor": 3}}),
        ('{"id": "a", "prices": {"rum": 2}}', {"prices": {"rum": 2}}),
    ],
    ids=["short row", "empty cell", "nested record", "dict"],
)
def test_an_update_keeps_what_a_row_does_not_state(content: str, changed: dict[str, Any]) -> None:
    stored = {"name": "Al", "address": {"city": "Kiel", "floor": 3}, "prices": {"tea": 1}, "points": 40}
    (entry,) = read_table(content.encode(), Customer, "id", look_up=lambda ids: {"a": stored}).entries
    assert entry.plain == stored | changed
    assert [*entry.to_write] == [*changed]


def test_two_joined_files_are_refused() -> None:
    with pytest.raises(BadFile, match=r"row 1:.*row 3.*header"):
        texts_of(b"text,amount\ntea,1\ntext,amount,day\nmilk,2,")


@dataclass
class Day:
    temp_c: float | None
    visitors: int = 0
    note: str = ""


@pytest.mark.parametrize(
    "content",
    [
        "Temp (°C),Visitors #,Note:\n1.5,20,\n2.5,0,\n",
        "Visitors,2026\ntemp [C],visitors\n1.5,20\n2.5,0\n",
        '{"Temp (C)": 1.5, "Visitors": 20}\n{"Temp (C)": 2.5}',
        '"","temp_c","visitors"\n"1",1.5,20\n"2",2.5,0\n',
        '"temp_c","visitors"\n"1",1.5,20\n"2",2.5,0\n',
        "temp_c,visitors,note\n1.5,20\n2.5,0",
        "temp_c,visitors\n1.5,20\n2.5\n",
        "Note:,by hand,Visitors:,20\ntemp_c,visitors\n1.5,20\n2.5,0\n",
    ],
    ids=["units", "units below a title", "units in JSON", "write.csv", "write.table", "short", "one short", "a title"],
)
def test_the_forms_of_published_files_are_read(content: str) -> None:
    entries = read_table(content.encode(), Day).entries
    assert [model_of(Day).record(entry.plain) for entry in entries] == [Day(1.5, 20), Day(2.5)]


@pytest.mark.parametrize(
    ("content", "notice"),
    [
        (b"temp_c,visitors\n1,2\n3\n4\n", "count as empty: 2, such as row 3"),
        (b"temp_c\nNA", "column 'temp_c': 'NA' is read as None"),
        (b",temp_c\n1,5", "only numbers the rows"),
    ],
)
def test_what_a_published_file_leaves_open_has_one_notice(content: bytes, notice: str) -> None:
    (shown,) = read_table(content, Day).notices
    assert notice in shown


def test_the_row_names_of_r_can_be_the_ids() -> None:
    entries = read_table(b'"","temp_c"\n"Oslo",1\n"Rome",2\n', Day, "").entries
    assert [(entry.id, entry.plain["temp_c"]) for entry in entries] == [("Oslo", 1), ("Rome", 2)]


def test_a_column_of_ids_does_not_become_a_field_by_ignoring_its_signs() -> None:
    (entry,) = read_table(b"Visitors #,temp_c\n7,1", Day, "Visitors #").entries
    assert (entry.id, entry.plain["visitors"]) == ("7", 0)


def test_utf_16_without_a_mark_is_read_if_it_is_named() -> None:
    assert texts_of("text;amount\né;1".encode("utf-16-le"), encoding="utf-16") == ["é"]
