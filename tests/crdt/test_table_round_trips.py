"""A record comes back as it was stored, also where its stored form is ambiguous without its annotation."""

import enum
from dataclasses import make_dataclass
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from typing import Literal

import msgspec
import pydantic
import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossamer.crdt import Document
from tests.crdt.test_table_merges import some


class Plan(enum.Enum):
    FREE = enum.auto()
    PRO = enum.auto()


class Access(enum.Flag):
    READ = enum.auto()
    WRITE = enum.auto()


class Digit(enum.Enum):
    ONE = "1"


def pydantic_model(annotation, **config):
    return pydantic.create_model("Record", __config__=pydantic.ConfigDict(**config), value=(annotation, ...))


LIBRARIES = {
    "dataclass": lambda annotation: make_dataclass("Record", [("value", annotation)]),
    "msgspec": lambda annotation: msgspec.defstruct("Record", [("value", annotation)]),
    "pydantic": pydantic_model,
    "strict": lambda annotation: pydantic_model(annotation, strict=True),
    "aliased": lambda annotation: pydantic_model(annotation, alias_generator=str.upper, validate_by_name=True),
}


def nested(annotation, value):
    inner = pydantic_model(annotation)
    return inner, inner(value=value)


def rooted(annotation, value):
    inner = pydantic.RootModel[annotation]
    return list[inner], [inner(value)]


# Each takes an annotation and a value, and returns those of something that contains it.
CONTAINERS = [
    lambda annotation, value: (annotation | None, value),
    lambda annotation, value: (list[annotation], [value]),
    lambda annotation, value: (dict[str, annotation], {"1": value}),
    nested,
    rooted,
]
ZONES = st.sampled_from([UTC, timezone(timedelta(hours=1))])
DATES = st.dates(date(2000, 1, 1), date(2020, 1, 1))
MIDNIGHTS = st.builds(datetime.combine, DATES, st.just(datetime.min.time()), st.none() | ZONES)
MOMENTS = DATES | MIDNIGHTS | st.datetimes(datetime(2000, 1, 1), timezones=st.none() | ZONES)
DATE_UNIONS = [
    (date | datetime, MOMENTS),
    (datetime | date, MOMENTS),
    (int | datetime | date, MOMENTS | st.just(5)),
    (date | pydantic.AwareDatetime, DATES | MIDNIGHTS.filter(lambda moment: moment.tzinfo)),
    (pydantic.NaiveDatetime | pydantic.PastDate, DATES | MIDNIGHTS.filter(lambda moment: not moment.tzinfo)),
]


def assert_comes_back(record):
    document = Document("writer")
    document.table("records", type(record))["1"] = record
    for copy in (document, Document.load(document.snapshot(), "reader")):
        found = copy.table("records", type(record))["1"]
        assert found == record


@pytest.mark.parametrize("library", ["pydantic", "strict", "aliased"])
@given(st.data(), st.sampled_from(DATE_UNIONS), st.lists(st.sampled_from(CONTAINERS), max_size=2))
def test_a_date_stays_a_date_and_midnight_a_datetime(library, data, union, containers):
    annotation, values = union
    value = data.draw(values)
    for contain in containers:
        annotation, value = contain(annotation, value)
    assert_comes_back(LIBRARIES[library](annotation)(value=value))


def test_other_texts_and_validators_beside_a_date_union_are_read_as_before():
    class Event(pydantic.BaseModel):
        start: datetime | date
        code: Decimal | str

    class Parsed(Event):
        @pydantic.field_validator("start", mode="before")
        @classmethod
        def parse(cls, text):
            return datetime.fromisoformat(text)

    class Stripped(pydantic.BaseModel):
        start: date | datetime | None

        @pydantic.field_validator("start", mode="before")
        @classmethod
        def strip(cls, text):
            return text.strip() or None if isinstance(text, str) else None

    class Flagged(pydantic.BaseModel):
        start: date | datetime
        is_all_day: bool = False

        @pydantic.model_validator(mode="before")
        @classmethod
        def flag(cls, fields):
            return fields | {"is_all_day": isinstance(fields["start"], str) and "T" not in fields["start"]}

    assert_comes_back(Flagged(start="2027-01-04"))
    assert_comes_back(Stripped(start=" 2027-01-04 "))
    assert_comes_back(Event(start=date(2027, 1, 4), code="007"))
    assert_comes_back(Parsed(start="2027-01-04T09:00:00", code="007"))


@pytest.mark.parametrize("library", LIBRARIES)
@some
@given(
    st.sampled_from([(Plan, Plan.PRO), (Access, Access.READ | Access.WRITE), (Literal[1, 2], 2), (Digit, Digit.ONE)]),
    st.lists(st.sampled_from(CONTAINERS[:3]), max_size=2),
)
def test_the_keys_of_a_dict_keep_their_enum(library, keys, containers):
    key_type, key = keys
    annotation, value = dict[key_type, int], {key: 10}
    for contain in containers:
        annotation, value = contain(annotation, value)
    assert_comes_back(LIBRARIES[library](annotation)(value=value))
