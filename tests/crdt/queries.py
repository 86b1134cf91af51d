"""Generated sales and queries, and the same queries in plain Python."""

import dataclasses
import enum
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from fractions import Fraction
from typing import Annotated, Literal, NamedTuple
from zoneinfo import ZoneInfo

from gossamer.crdt import Counter, Range


class Size(enum.IntEnum):
    SMALL = 1
    LARGE = 10


@dataclasses.dataclass
class Sale:
    till: str
    at: datetime
    day: date
    hour: time
    price: Decimal
    weight: float | None
    took: timedelta
    size: Size
    units: Annotated[int, Counter]
    paid: Literal["cash", "card"] = "cash"
    tags: set[str] = dataclasses.field(default_factory=set)


ZONES = [UTC, timezone(timedelta(hours=-7)), ZoneInfo("Europe/Berlin")]
START = datetime(2026, 10, 25, 0, tzinfo=UTC)  # in the hour that Berlin repeats

# Few values, so that many are equal. As texts, they would sort in another order.
VALUES = {
    "till": ["", "a", "B", "ä", "a b"],
    "at": [(START + timedelta(minutes=30 * step)).astimezone(zone) for step in range(4) for zone in ZONES[:2]],
    "day": [date(2026, 12, 31), date(2027, 1, 1), date(999, 1, 1)],
    "hour": [time(9), time(9, 0, 0, 1), time(23, 59)],
    "price": [*map(Decimal, ["-1", "0.10", "0.1", "9.99", "10", "1E+30", "1E-30"])],
    "weight": [None, -0.5, 0.0, 2.0, 10.25],
    "took": [timedelta(seconds=9), timedelta(minutes=1), timedelta(days=-1)],
    "size": [*Size],
    "units": [-1, 0, 2, 10],
    "paid": ["cash", "card"],
    "tags": [set(), {"new"}],
}
ORDERED = [name for name in VALUES if name != "tags"]
SUMMED = ["price", "weight", "took", "size", "units"]


def some_fields(rng, names=VALUES):
    return {name: rng.choice(VALUES[name]) for name in names}


class Query(NamedTuple):
    where: dict
    order: str | None
    limit: int | None
    offset: int
    summed: str

    @classmethod
    def drawn(cls, rng):
        where = some_fields(rng, rng.sample(list(VALUES), rng.choice([0, 1, 1, 2, 3])))
        for name in sorted(where.keys() & ORDERED):
            if rng.random() < 0.7:
                limits = [rng.choice([None, *VALUES[name]]) for _ in "lh"]
                where[name] = Range(*(it.astimezone(rng.choice(ZONES)) if it and name == "at" else it for it in limits))
        order = rng.choice(
            [None, "-id", *(sign + name for sign in ("", "-") for name in (*where, *ORDERED) if name != "tags")]
        )
        return cls(where, order, rng.choice([None, 0, 1, 3, 50]), rng.choice([0, 0, 2]), rng.choice(SUMMED))

    @property
    def options(self):
        return {"order": self.order, "limit": self.limit, "offset": self.offset}

    def expected(self, records):
        """The results of ``select``, ``count`` and ``sum``."""
        found = [(id, sale) for id, sale in sorted(records.items()) if self._matches(sale)]
        values = [value for _, sale in found if (value := getattr(sale, self.summed)) is not None]
        total = sum(values, timedelta()) if self.summed == "took" else sum(map(Fraction, values))
        if self.order == "-id":
            found.reverse()
        elif self.order:
            name = self.order.lstrip("-")
            values = {id: getattr(sale, name) for id, sale in found}
            found.sort(key=lambda pair: (values[pair[0]] is not None, values[pair[0]]), reverse=self.order[0] == "-")
        return found[self.offset :][: self.limit], len(found), total

    def _matches(self, sale):
        for name, wanted in self.where.items():
            value = getattr(sale, name)
            if not isinstance(wanted, Range):
                if value != wanted:
                    return False
                continue
            if wanted.low is not None and (value is None or value < wanted.low):
                return False
            if wanted.high is not None and (value is None or value >= wanted.high):
                return False
        return True

    def answered(self, table, wait=lambda result: result):
        selected = wait(table.select(self.where, **self.options))
        return list(selected.items()), wait(table.count(self.where)), wait(table.sum(self.summed, self.where))
