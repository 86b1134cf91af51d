"""The dates and times of other libraries are accepted where Python's are, unless that would lose something."""

from dataclasses import dataclass, make_dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone
from zoneinfo import ZoneInfo

import pytest

from gossamer import InvalidValue, Range
from gossamer.crdt import Document
from gossamer.crdt.typed.conversion import Mismatch
from gossamer.crdt.typed.packing import pack, unpack


class Moment(datetime):
    """Like ``pandas.Timestamp``, it has a finer unit, which only its own comparison knows."""

    _nanosecond = 0

    def __eq__(self, other):
        return super().__eq__(other) and self._nanosecond == getattr(other, "_nanosecond", 0)

    def __ne__(self, other):
        return not self == other

    __hash__ = datetime.__hash__


class Day(date):
    pass


class Hour(time):
    pass


class Span(timedelta):
    pass


@dataclass
class Reading:
    at: datetime
    celsius: float = 0.0


def readings_of(model=Reading):
    return Document("a").table("readings", model, index="at")


@pytest.mark.parametrize(
    ("cls", "base", "arguments"),
    [
        (Moment, datetime, (2027, 1, 4, 1, 2, 3, 4, UTC)),
        (Moment, datetime, (2027, 1, 4)),
        (Day, date, (2027, 1, 4)),
        (Hour, time, (1, 2, 3, 4, UTC)),
        (Span, timedelta, (-1, 2, 3)),
    ],
)
def test_a_subclass_is_stored_as_its_base_and_read_as_its_annotation(cls, base, arguments):
    assert pack(cls(*arguments)) == pack(base(*arguments))
    for annotation in (base, cls):
        model = make_dataclass("Event", [("at", annotation), ("all", list[annotation | None])])
        table = readings_of(model)
        table["a"] = model(cls(*arguments), [cls(*arguments), None])
        assert table["a"] == model(base(*arguments), [base(*arguments), None])
        assert type(table["a"].at) is type(table["a"].all[0]) is annotation
        assert list(table.where(at=cls(*arguments))) == ["a"]
        assert table.count({"at": Range(cls(*arguments), None)}) == 1


def test_the_repeated_hour_keeps_its_offset():
    moment = Moment(2027, 10, 31, 2, 30, tzinfo=ZoneInfo("Europe/Berlin"), fold=1)
    assert unpack(pack(moment), datetime) == datetime(2027, 10, 31, 1, 30, tzinfo=UTC)


@pytest.mark.parametrize("attribute", ["_nanosecond", "source"])
def test_a_subclass_that_has_more_than_its_base_is_refused(attribute):
    moment = Moment(2027, 1, 4)
    setattr(moment, attribute, 1)
    with pytest.raises(InvalidValue, match=r"a\.at: the `Moment` .* without a loss"):
        readings_of()["a"] = Reading(moment)


def test_a_subclass_cannot_lose_its_zone():
    with pytest.raises(Mismatch, match="whole minutes"):
        pack(Moment(2027, 1, 4, tzinfo=timezone(timedelta(seconds=1))))


def test_the_times_of_numpy():
    numpy = pytest.importorskip("numpy")
    for value, expected in [
        (numpy.datetime64("2027-01-04T01:02:03.000004", "ns"), datetime(2027, 1, 4, 1, 2, 3, 4)),
        (numpy.datetime64("2027-01-04T01", "h"), datetime(2027, 1, 4, 1)),
        (numpy.datetime64("2027-01-04"), date(2027, 1, 4)),
        (numpy.timedelta64(-3000, "ns"), timedelta(microseconds=-3)),
        (numpy.timedelta64(2, "W"), timedelta(14)),
    ]:
        assert pack(value) == pack(expected)
        assert unpack(pack(value), type(value)) == value
        model = make_dataclass("Event", [("at", type(expected))])
        table = readings_of(model)
        table.update({"a": model(value)})
        assert table.select({"at": Range(value, None)}) == table.where(at=value) == {"a": model(expected)}
    for lossy in (numpy.datetime64(1, "ns"), numpy.datetime64("NaT", "s"), numpy.datetime64("12000-01-01")):
        with pytest.raises(Mismatch, match="without a loss"):
            pack(lossy)
    with pytest.raises(Mismatch, match="without a loss"):
        pack(numpy.timedelta64(1, "M"))


def test_the_times_of_pandas():
    pandas = pytest.importorskip("pandas")
    times = pandas.date_range("2027-10-31", periods=5, freq="h", tz="Europe/Berlin")
    readings = readings_of()
    readings.update({str(number): Reading(at) for number, at in enumerate(times)})
    assert [reading.at.timestamp() for reading in readings.values()] == [at.timestamp() for at in times]
    assert list(readings.select({"at": Range(times[3], None)})) == ["3", "4"]
    assert unpack(pack(times[3]), pandas.Timestamp).value == times[3].value
    assert pack(times[1] - times[0]) == pack(timedelta(hours=1))
    for lossy in (pandas.NaT, times[0] + pandas.Timedelta(1, "ns"), pandas.Timedelta(1, "ns")):
        with pytest.raises(Mismatch, match="without a loss"):
            pack(lossy)
