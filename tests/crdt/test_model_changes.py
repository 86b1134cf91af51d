"""Tables whose model changes: ``fill``, writes that a conversion would hide, and classes that are defined again."""

import dataclasses
import re
from copy import deepcopy
from dataclasses import dataclass, field, make_dataclass, replace
from datetime import date
from itertools import count
from random import Random
from typing import Annotated
from uuid import UUID, uuid4

import msgspec
import pytest

from gossamer import InvalidValue
from gossamer.crdt import Counter, Document
from tests.crdt.models import FIELDS, LIBRARIES, model_with, sync

SEEDS = [*range(30), *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(30, 600))]
START_MS = 1_800_000_000_000


@dataclass
class OldParcel:
    label: str
    kg: int


@dataclass(frozen=True, slots=True)
class Parcel:
    label: str
    kg: int
    grams: int | None = None


def upgraded(model, old=None, **options):
    """A table of ``model`` with the record "p", which an earlier version has written."""
    doc = Document("a")
    old = old or OldParcel("books", 2)
    doc.table("t", type(old))["p"] = old
    return doc, doc.table("t", model, **options)


# -- fill --------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("seed", SEEDS)
def test_a_later_fill_loses_to_every_write_and_appears_once(seed):
    rng = Random(seed)
    name = [name for name in FIELDS if name != "title"][seed % (len(FIELDS) - 1)]
    library = rng.choice(LIBRARIES)
    old, new = model_with(library, ("title",)), model_with(library, ("title", name))
    clock = count(START_MS, 1000).__next__ if rng.random() < 0.7 else None
    docs = [Document(actor, clock) for actor in rng.sample("abc", 3)]
    docs[0].table("t", old).update({id: old() for id in ("a-expired", "corrected", "deleted", "edited", "untouched")})
    sync(*docs)
    office, *tablets = (doc.table("t", new) for doc in docs)
    _, default, edits = FIELDS[name]
    filled = edits[0](default, 1)
    correction = next(value for edit in rng.sample(edits, len(edits)) if (value := edit(default, 2)) != default)
    with office.edit("corrected") as record:
        setattr(record, name, deepcopy(correction))
    del office["deleted"]
    assert office.expire(before="b") == 1
    docs[0].table("t", old)["edited"] = old(title="edited")
    assert [tablet.fill(name, lambda _: deepcopy(filled)) for tablet in tablets] == [5, 5]
    sync(*docs)

    expected = {"corrected": correction, "edited": filled, "untouched": filled}
    for table in (office, *tablets):
        assert {id: getattr(record, name) for id, record in table.items()} == expected
        assert table["edited"].title == "edited"
        assert "a-expired" not in table and not table.invalid()
        assert table.fill(name, pytest.fail) == 0
    assert "a-expired" not in docs[0].export()
    later = edits[0](filled, 3)
    with tablets[0].edit("untouched") as record:
        setattr(record, name, deepcopy(later))
    sync(*docs)
    assert getattr(office["untouched"], name) == later


@pytest.mark.parametrize("name", [name for name in FIELDS if name != "title"])
def test_a_fill_works_again_after_a_restore_has_removed_its_field(name):
    old, new = model_with(LIBRARIES[0], ("title",)), model_with(LIBRARIES[0], ("title", name))
    doc, table = upgraded(new, old())
    _, default, edits = FIELDS[name]
    filled = edits[0](default, 1)
    export = doc.export()
    for _ in range(2):
        assert table.fill(name, lambda _: deepcopy(filled)) == 1
        assert getattr(table["p"], name) == filled
        with table.edit("p") as record:
            setattr(record, name, edits[0](filled, 2))
        doc.restore(export)


def test_the_first_of_two_fills_wins():
    clock = count(START_MS, 1000).__next__
    docs = [Document(actor, clock) for actor in "ab"]
    docs[0].table("t", OldParcel)["p"] = OldParcel("books", 2)
    sync(*docs)
    for grams, doc in enumerate(docs):
        doc.table("t", Parcel).fill("grams", lambda _, grams=grams: grams)
    sync(*docs)
    assert docs[1].table("t", Parcel)["p"].grams == 0


def test_fill_leaves_a_stored_none_and_updates_the_index():
    doc, parcels = upgraded(Parcel, index="grams")
    parcels["none"] = Parcel("air", 1)
    doc.map("t")["plain"] = {"label": "tea", "kg": 3}
    doc.table("t", OldParcel).defaults({"default": OldParcel("box", 4)})
    assert parcels.count({"grams": None}) == 4
    assert parcels.fill("grams", lambda parcel: parcel.kg * 1000) == 3
    assert list(parcels.select(order="grams")) == ["none", "p", "plain", "default"]
    assert parcels.sum("grams") == 9000


def test_fill_repairs_the_records_that_lack_required_fields():
    model = make_dataclass("Parcel", [("label", str), ("grams", int), ("sent", date)])
    _, parcels = upgraded(model, strict=True)
    with pytest.raises(InvalidValue, match=r"p\.grams: Expected `int`"):
        parcels.fill("grams", lambda _: "heavy")
    assert parcels.fill("sent", lambda _: date(2027, 1, 4)) == 1
    assert parcels.fill("grams", lambda parcel: parcel.kg * 1000 + parcel.sent.day) == 1
    assert dict(parcels) == {"p": model("books", 2004, date(2027, 1, 4))}


def test_fill_uses_the_stored_name_and_the_serializer_of_a_field():
    pydantic = pytest.importorskip("pydantic")

    class Struct(msgspec.Struct, frozen=True, rename="camel"):
        net_grams: int = 0

    class Model(pydantic.BaseModel, serialize_by_alias=True, frozen=True):
        net_grams: Annotated[int, pydantic.PlainSerializer(str)] = pydantic.Field(0, alias="netGrams")

    for model, stored in ((Struct, 7), (Model, "7")):
        doc, parcels = upgraded(model)
        assert [parcels.fill("net_grams", lambda _: 7) for _ in range(2)] == [1, 0]
        assert doc.get("t")["p"] == {"label": "books", "kg": 2, "netGrams": stored}


@pytest.mark.parametrize(
    ("name", "function", "error", "message"),
    [
        ("weight", int, InvalidValue, "has no field 'weight'"),
        ("grams", 0, InvalidValue, "takes a function"),
        ("grams", lambda parcel: parcel.kg or "none", InvalidValue, r"q\.grams: Expected `int"),
        ("grams", lambda parcel: parcel.kg or 1 << 70, InvalidValue, r"q\.grams: .*64 bits"),
        ("grams", lambda parcel: 10 // parcel.kg, ZeroDivisionError, "while filling 'grams' in the record 'q'"),
    ],
)
def test_a_fill_that_fails_writes_nothing(name, function, error, message):
    doc, parcels = upgraded(Parcel)
    doc.table("t", OldParcel)["q"] = OldParcel("air", 0)
    clock = doc.clock
    with pytest.raises(error, match=message):
        parcels.fill(name, function)
    assert doc.clock == clock


def test_fill_leaves_out_invalid_records_as_a_query_does(caplog):
    doc, parcels = upgraded(Parcel)
    doc.map("t")["odd"] = {"label": "tea", "kg": "much"}
    with pytest.raises(InvalidValue, match=r"odd\.kg"):
        doc.table("t", Parcel, strict=True).fill("grams", lambda _: 1)
    assert parcels.fill("grams", lambda _: 1) == 1
    assert "'odd'" in caplog.text


def test_large_values_are_split_over_changes():
    doc = Document("a")
    doc.table("t", OldParcel).update({str(id): OldParcel("photo", id) for id in range(12)})
    photos = doc.table("t", make_dataclass("Photo", [("image", bytes, b"")]))
    assert photos.fill("image", lambda _: bytes(200_000)) == 12
    assert [len(photo.image) for photo in photos.values()] == [200_000] * 12


# -- writes that the model would not show ------------------------------------------------------------------------------


@dataclass
class Converting:
    label: str
    kg: int | None = None
    grams: int = 0

    def __post_init__(self):
        if self.kg is not None:
            self.kg, self.grams = None, self.kg * 1000


def write(way, table, change):
    with table.edit("p") as record:
        if way == "edit":
            change(record)
            return
    form = deepcopy(record)
    change(form)
    if way == "save":
        table.save("p", form, base=record)
    else:
        table["p"] = form


WAYS = pytest.mark.parametrize("way", ["save", "edit", "assign"])
HOLDERS = {  # the annotation of a field, its value around a parcel, the way back, and the path in an error
    "nested": (lambda cls: cls, lambda parcel: parcel, lambda value: value, "p.held.grams"),
    "list": (lambda cls: list[cls], lambda parcel: [parcel], lambda value: value[0], "p.held[0].grams"),
    "dict": (lambda cls: dict[str, cls], lambda parcel: {"k": parcel}, lambda value: value["k"], "p.held.k.grams"),
}


@WAYS
def test_a_write_that_a_conversion_would_hide_is_refused(way):
    doc, parcels = upgraded(Converting, index="grams")
    clock = doc.clock
    with pytest.raises(InvalidValue, match=r"p\.grams: the model would not show"):
        write(way, parcels, lambda parcel: vars(parcel).update(label="maps", grams=2350))
    assert (doc.clock, parcels.where(grams=2000)) == (clock, {"p": Converting("books", grams=2000)})
    write(way, parcels, lambda parcel: setattr(parcel, "label", "maps"))

    parcels["p"] = parcels.pop("p")  # a remedy that the error names
    write(way, parcels, lambda parcel: setattr(parcel, "grams", 2350))
    assert parcels["p"] == Converting("maps", grams=2350)


@WAYS
@pytest.mark.parametrize("holder", HOLDERS)
def test_that_holds_inside_other_fields_too(way, holder):
    annotation, wrap, unwrap, path = HOLDERS[holder]
    old, new = (make_dataclass("Order", [("held", annotation(cls))]) for cls in (OldParcel, Converting))
    _, orders = upgraded(new, old(wrap(OldParcel("books", 2))))
    with pytest.raises(InvalidValue, match=re.escape(path)):
        write(way, orders, lambda order: setattr(unwrap(order.held), "grams", 2350))


def test_fill_refuses_a_value_that_a_conversion_would_hide():
    _, parcels = upgraded(Converting)
    with pytest.raises(InvalidValue, match="would not show"):
        parcels.fill("grams", lambda _: 1)
    assert parcels.fill("grams", lambda parcel: parcel.grams) == 1


@WAYS
def test_a_conversion_by_version_hides_all_writes_but_an_assignment(way):
    @dataclass
    class Versioned(Converting):
        version: int = 1

        def __post_init__(self):
            if self.version == 1:
                self.version, self.grams = 2, self.kg * 1000

    _, parcels = upgraded(Versioned)
    if way == "assign":  # it also stores the version
        write(way, parcels, lambda parcel: setattr(parcel, "grams", 2350))
        assert parcels["p"].grams == 2350
    else:
        with pytest.raises(InvalidValue, match="would not show"):
            write(way, parcels, lambda parcel: setattr(parcel, "grams", 2350))


@WAYS
def test_a_field_that_is_computed_from_one_that_is_not_stored_does_not_raise(way):
    @dataclass
    class Titled(OldParcel):
        name: str | None = None
        title: str = ""

        def __post_init__(self):
            self.name = self.name or self.label
            self.title = f"{self.label}/{self.name}"

    _, parcels = upgraded(Titled)
    write(way, parcels, lambda parcel: setattr(parcel, "label", "maps"))
    assert parcels["p"].label == "maps"


def test_merged_counters_and_what_is_computed_from_them_do_not_raise_in_an_older_record():
    old = make_dataclass("Box", [("stock", Annotated[int, Counter]), ("removed_since", int, 0)])

    @dataclass
    class Box:
        stock: Annotated[int, Counter]
        available: bool = True

        def __post_init__(self):
            self.available = self.stock > 0

    _, boxes = upgraded(Box, old(6))
    assert boxes.save("p", Box(0), base=Box(1)).new == Box(5)
    with boxes.edit("p") as box:
        box.stock = 0
        boxes.save("p", Box(7), base=Box(5))
    assert boxes["p"] == Box(2)


# -- defaults that differ at each read ---------------------------------------------------------------------------------


def with_token(library, factory=uuid4):
    if library == "pydantic":
        pydantic = pytest.importorskip("pydantic")
        return pydantic.create_model("Note", label=str, token=(UUID, pydantic.Field(default_factory=factory)))
    if library == "msgspec":
        return msgspec.defstruct("Note", [("label", str), ("token", UUID, msgspec.field(default_factory=factory))])
    return make_dataclass("Note", [("label", str), ("token", UUID, field(default_factory=factory))])


@pytest.mark.parametrize("library", LIBRARIES)
@pytest.mark.parametrize("read", [lambda table: table["p"], lambda table: table.where()])
def test_a_default_that_differs_at_each_read_is_logged_once(library, read, caplog):
    _, notes = upgraded(with_token(library))
    for _ in range(4):
        read(notes)
    (warning,) = caplog.messages
    assert "Note.token" in warning and "fill" in warning


def test_so_is_one_in_the_item_of_a_list(caplog):
    old, new = (make_dataclass("Order", [("items", list[cls])]) for cls in (OldParcel, with_token("dataclasses")))
    _, orders = upgraded(new, old([OldParcel("books", 2)]))
    assert orders["p"] != orders["p"]
    assert "Note.token" in caplog.text


@pytest.mark.parametrize("library", LIBRARIES)
def test_constant_and_filled_defaults_are_not_logged(library, caplog):
    doc, notes = upgraded(with_token(library, lambda: UUID(int=1)))
    assert notes["p"] == notes["p"]
    doc.table("t", OldParcel)["q"] = OldParcel("maps", 1)
    notes = doc.table("t", with_token(library))
    notes.fill("token", lambda note: note.token)
    assert list(notes.where(token=notes["p"].token)) == ["p"]
    assert not caplog.messages


def test_a_default_that_follows_from_the_record_is_not_logged(caplog):
    pydantic = pytest.importorskip("pydantic")
    grams = pydantic.Field(default_factory=lambda fields: fields["kg"] * 1000)
    doc, parcels = upgraded(pydantic.create_model("Parcel", kg=int, grams=(int, grams)))
    doc.table("t", OldParcel)["q"] = OldParcel("maps", 1)
    assert [parcel.grams for parcel in parcels.values()] == [2000, 1000]
    assert not caplog.messages


# -- notebooks ---------------------------------------------------------------------------------------------------------

CELL = """
import enum

class Size(enum.Enum):
    SMALL = 1

{decorator}
class Place{base}:
    name: str

{decorator}
class Strike{base}:
    size: Size
    places: list[Place]
    {more}
"""


def run_cell(library, more=""):
    names = {"__name__": __name__, "dataclasses": dataclasses, "msgspec": msgspec}
    if library == "pydantic":
        names["pydantic"] = pytest.importorskip("pydantic")
    base = {"dataclasses": "", "msgspec": "(msgspec.Struct)", "pydantic": "(pydantic.BaseModel)"}[library]
    exec(CELL.format(decorator="" if base else "@dataclasses.dataclass", base=base, more=more), names)
    return names["Strike"](size=names["Size"].SMALL, places=[names["Place"](name="gate")])


@pytest.mark.parametrize("library", LIBRARIES)
def test_a_table_accepts_the_records_of_a_cell_that_has_run_again(library):
    first, again = run_cell(library), run_cell(library)
    doc = Document("a")
    strikes = doc.table("t", type(first), index="size")
    strikes["a"] = again
    strikes.update({"b": again, "c": first})
    assert strikes.where(size=again.size) == dict.fromkeys("abc", first)

    shown = strikes["a"]
    form = deepcopy(again)
    form.places[0].name = "runway"
    assert doc.table("t", type(again)).save("a", form, base=shown).new == form
    with strikes.edit("b") as strike:
        strike.places.append(form.places[0])
    assert [place.name for place in strikes["b"].places] == ["gate", "runway"]


@pytest.mark.parametrize("library", LIBRARIES)
def test_a_cell_that_has_added_a_field_needs_the_table_opened_again(library):
    first, again = run_cell(library), run_cell(library, "birds: int = 1")
    doc = Document("a")
    with pytest.raises(InvalidValue, match=r"`birds` would be lost.*open the table again"):
        doc.table("t", type(first)).add(again)
    strikes = doc.table("t", type(again))
    assert strikes[strikes.add(first)] == again


def test_another_class_with_the_same_fields_is_refused():
    _, parcels = upgraded(Parcel)
    other = make_dataclass("Parcel", ["label", "kg", "grams"])
    other.__module__ = "other"
    with pytest.raises(InvalidValue, match=r"expected a Parcel, got other\.Parcel"):
        parcels["p"] = other("books", 2, None)
    parcels["p"] = replace(parcels["p"], kg=3)
