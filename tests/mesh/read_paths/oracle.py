"""Generated versions of a model, and what each read of a table must return with them, in plain Python."""

from dataclasses import field, make_dataclass
from datetime import UTC, datetime
from decimal import Decimal, InvalidOperation
from fractions import Fraction
from functools import cache
from typing import Any, NamedTuple

from gossamer import Range

RAISES = "raises InvalidValue"
UNFIT = object()
REFUSED_UNITS = 2

# Few values, so that many are equal. The last of each field does not fit its first type.
STORED = {
    "name": ["a", "B", "b", "ä", "", 5],
    "units": [0, 1, -1, REFUSED_UNITS, 2**63 - 1, 2**63, 2**63 + 1, "many"],
    "price": ["0.10", "0.1", "9.99", "0.33333333333333333333", "0.33333333333333333334", "1E+30", "free"],
    "at": ["2027-01-04T10:00:00Z", "2027-01-04T12:00:00+02:00", "2027-01-04T11:00:00Z", "2027-01-04T10:30:00", "soon"],
    "note": [None, "x", "y", 1],
}
TYPES = {
    "name": [str, str, int],
    "units": [int, int, int | None, str],
    "price": [Decimal, Decimal, str],
    "at": [datetime, datetime, str],
    "note": [str | None],
}


def converted(kind, stored):
    """The value of a field of that type, or ``UNFIT``."""
    parse = {Decimal: Decimal, datetime: datetime.fromisoformat}.get(kind)
    if parse is None:
        return stored if isinstance(stored, kind) else UNFIT
    try:
        return parse(stored)
    except ValueError, InvalidOperation:
        return UNFIT


def values_of(name, kind):
    return [value for stored in STORED[name] if (value := converted(kind, stored)) is not UNFIT]


class Field(NamedTuple):
    name: str
    kind: Any
    if_missing: str  # "required", "default" or "factory"
    default: Any


class Version(NamedTuple):
    fields: tuple[Field, ...]
    validator: str | None  # "converts" or "refuses"

    @classmethod
    def drawn(cls, rng):
        fields = []
        for name in rng.sample([*STORED], rng.randint(2, len(STORED))):
            kind = rng.choice(TYPES[name])
            if_missing = rng.choice(["required", "default", "default", "factory"])
            fields.append(Field(name, kind, if_missing, rng.choice(values_of(name, kind))))
        return cls(tuple(fields), rng.choice([None, None, "converts", "refuses"]))

    @property
    def has_code(self):
        return bool(self.validator) or any(it.if_missing == "factory" for it in self.fields)

    def row(self, stored):
        """Return the values that queries see, and whether the record can be built."""
        values = {}
        made = {}
        for it in self.fields:
            if it.name in stored:
                values[it.name] = converted(it.kind, stored[it.name])
            elif it.if_missing == "factory":
                values[it.name] = UNFIT  # unless the class can build the record
                made[it.name] = it.default
            else:
                values[it.name] = it.default if it.if_missing == "default" else UNFIT
        built = values | made
        if UNFIT in built.values():
            return values, False
        if self.validator == "refuses" and built.get("units") == REFUSED_UNITS:
            return values if made else dict.fromkeys(values, UNFIT), False
        if self.validator == "converts" and isinstance(built.get("name"), str):
            built["name"] = built["name"].lower()
        return built, True


def _convert(record):
    if isinstance(getattr(record, "name", None), str):
        record.name = record.name.lower()


def _refuse(record):
    if getattr(record, "units", None) == REFUSED_UNITS:
        raise ValueError("pairs are not sold")


@cache
def class_of(version):
    fields = []
    for it in version.fields:
        options = {"default": {"default": it.default}, "factory": {"default_factory": lambda it=it: it.default}}
        fields.append((it.name, it.kind, field(**options.get(it.if_missing, {}))))
    check = {"converts": _convert, "refuses": _refuse}.get(version.validator)
    return make_dataclass("Item", fields, kw_only=True, namespace={"__post_init__": check} if check else {})


@cache
def writer_of(names):
    """A model that stores these fields as they are given."""
    return make_dataclass("Written", [(name, Any) for name in names])


class Probe(NamedTuple):
    """The arguments for one call of each method that reads a table."""

    version: Version
    strict: bool | None
    index: tuple[str, ...]
    id: str
    where: dict[str, Any]
    order: str | None
    offset: int
    limit: int | None
    summed: str | None
    columns: tuple[str, ...]

    def without_strictness(self):
        return self._replace(strict=False)

    @classmethod
    def drawn(cls, rng, version, ids):
        names = [it.name for it in version.fields]
        where = {}
        for it in rng.sample(version.fields, rng.choice([0, 1, 1, 2])):
            values = values_of(it.name, it.kind)
            where[it.name] = rng.choice(values)
            if where[it.name] is not None and rng.random() < 0.6:
                where[it.name] = rng.choice([Range(where[it.name], None), Range(None, where[it.name])])
        numbers = [it.name for it in version.fields if it.kind in (int, int | None, Decimal)]
        return cls(
            version,
            strict=rng.choice([None, False]),
            index=tuple(rng.sample(names, rng.choice([0, 0, 1, 2]))),
            id=rng.choice([*ids, "absent"]),
            where=where,
            order=rng.choice([None, "-id", rng.choice(names), "-" + rng.choice(names)]),
            offset=rng.choice([0, 0, 1, 3, 10]),
            limit=rng.choice([None, 0, 1, 4, 50]),
            summed=rng.choice(numbers) if numbers else None,
            columns=tuple(rng.sample(names, rng.choice([0, 1, 2]))),
        )

    @property
    def statement(self):
        return f"SELECT {', '.join(['_id', *self.columns])} FROM items ORDER BY _id"


class Refusal(Exception):
    """The read must raise ``InvalidValue``."""


class Oracle:
    """Has a method for each read of ``probe``. ``stored`` has the plain records by id."""

    def __init__(self, probe, stored):
        self._probe = probe
        self._is_strict = probe.strict is not False
        rows = {id: probe.version.row(stored[id]) for id in sorted(stored)}
        self._values = {id: values for id, (values, _) in rows.items()}
        self._invalid = [id for id, (_, fits) in rows.items() if not fits]

    def expected(self, read):
        try:
            return getattr(self, read)()
        except Refusal:
            return RAISES

    def get(self):
        if self._probe.id in self._invalid:
            raise Refusal
        return self._values.get(self._probe.id)

    def contains(self):
        return self._probe.id in self._values

    def length(self):
        return len(self._values)

    def ids(self):
        return [*self._values]

    def items(self):
        return self._built(self._buildable(self._values))

    def invalid(self):
        return self._invalid

    def count(self):
        return len(self._matching())

    def sum(self):
        name = self._probe.summed
        return name and sum(Fraction(row[name] or 0) for row in self._matching(name).values())

    def select(self):
        probe = self._probe
        name = None if probe.order in (None, "-id") else probe.order.lstrip("-")
        rows = self._matching(*filter(None, [name]))
        is_descending = (probe.order or "").startswith("-")
        ids = sorted(self._buildable(rows), key=name and (lambda id: _rank(rows[id][name])), reverse=is_descending)
        return self._built(ids[probe.offset :][: probe.limit])

    def sql(self):
        rows = self._read(self._probe.columns)
        return [{"_id": id} | {name: _cell(value) for name, value in row.items()} for id, row in rows.items()]

    live = command = sql

    def _read(self, names):
        rows = {id: {name: values[name] for name in names} for id, values in self._values.items()}
        if self._is_strict and any(UNFIT in row.values() for row in rows.values()):
            raise Refusal
        return {id: {name: None if it is UNFIT else it for name, it in row.items()} for id, row in rows.items()}

    def _matching(self, *names):
        where = self._probe.where
        matching = {}
        for id, row in self._read([*where, *names]).items():
            outcomes = [_meets(row[name], wanted) for name, wanted in where.items()]
            if False not in outcomes:
                if None in outcomes:
                    raise Refusal
                matching[id] = row
        return matching

    def _buildable(self, ids):
        return [id for id in ids if self._is_strict or id not in self._invalid]

    def _built(self, ids):
        if any(id in self._invalid for id in ids):
            raise Refusal
        return [(id, self._values[id]) for id in ids]


def _meets(value, wanted):
    """None if a time with a zone meets one without."""
    if not isinstance(wanted, Range):
        return value == wanted
    try:
        return value is not None and (value < wanted.high if wanted.low is None else value >= wanted.low)
    except TypeError:
        return None


def _rank(value):
    if isinstance(value, datetime) and value.tzinfo is None:
        value = value.replace(tzinfo=UTC)
    return (False, 0) if value is None else (True, value)


def _cell(value):
    if isinstance(value, datetime):
        return (value.astimezone(UTC) if value.tzinfo else value).isoformat(" ")
    is_rounded = isinstance(value, Decimal) or (isinstance(value, int) and value >= 2**63)
    return float(value) if is_rounded else value
