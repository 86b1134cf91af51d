"""The tests of a node's table also pass on a blocking client's, except for the differences that the manual lists."""

from contextlib import nullcontext
from dataclasses import dataclass, field, make_dataclass
from importlib import import_module

import pytest

from gossamer import Client, InvalidValue, TypeClash
from gossamer.crdt import Document
from tests.crdt.models import sync
from tests.crdt.test_table import UNENCODABLE, Card, check_refused, table_of
from tests.crdt.test_table_trash import replicas  # noqa: F401 - a fixture of those tests
from tests.mesh.shared_folder.document_member import client_table
from tests.test_docs import ROOT

MODULES = (
    "test_table", "test_table_batches", "test_table_expiry", "test_table_forms", "test_table_merges",
    "mirror.test_queries", "test_table_round_trips", "test_table_sizes", "test_table_trash", "test_table_zones",
    "test_model_changes",
)  # fmt: skip

# The rows of the manual, each with the test that this file replaces because of it.
DIFFERENCES = {
    "transactions": "test_a_delete_inside_an_edit_stays",
    "what an `edit` excludes": None,
    "a key that holds another type": "test_a_key_that_holds_another_type_is_refused",
    "an integer beyond 64 bits, a lone surrogate": "test_a_value_that_cannot_be_encoded_is_refused",
    "a validator that reads a table": None,
    "a `watch`": None,
}

for module in MODULES:
    for name, test in vars(import_module(f"tests.crdt.{module}")).items():
        if name.startswith("test_") and name not in DIFFERENCES.values():
            assert name not in globals()
            globals()[name] = test


@pytest.fixture(autouse=True)
def on_a_client(monkeypatch):
    monkeypatch.setattr(Document, "table", client_table)


def test_a_delete_inside_an_edit_is_undone_with_it():
    _, cards = table_of("a")
    cards["c"] = Card("tea")
    with pytest.raises(KeyError), cards.edit("c") as card:
        del cards["c"]
        card.title = "gone"
    assert cards == {"c": Card("tea")}


def test_the_first_use_refuses_a_key_that_holds_another_type():
    doc, _ = table_of("a")
    doc.counter("n").increment()
    cards = doc.table("n", Card)
    with pytest.raises(TypeClash, match="counter"):
        cards["c"] = Card("tea")


@UNENCODABLE
def test_a_value_that_cannot_be_sent_is_refused(name, value):
    check_refused(name, value, ValueError, None)


def test_the_manual_lists_these_differences():
    page = (ROOT / "docs/guides/embedding.md").read_text(encoding="utf-8")
    rows = page.split("| difference |")[1].split("\n\n")[0].splitlines()[2:]
    assert [row.split(" | ")[0].removeprefix("| ") for row in rows] == [*DIFFERENCES]


@dataclass
class Note:
    title: str
    length: int = 0


@dataclass
class OldNote:
    title: str


@pytest.fixture
def client(tmp_path):
    with Client(data=tmp_path, node={"discovery": False, "listen": "127.0.0.1:0"}) as client:
        yield client


def test_an_empty_table_is_false_and_tables_compare_by_their_records(client):
    notes = client.table("notes", Note)
    assert not notes and len(notes) == 0
    assert notes == {} and notes == client.table("others", Note)
    notes["a"] = Note("tea")
    assert notes and notes == {"a": Note("tea")} and notes != client.table("others", Note)


def test_iterators_and_functions_of_the_program_may_use_the_client(client):
    old, notes, copies = client.table("notes", OldNote), client.table("notes", Note), client.table("copies", Note)
    old.update({"a": OldNote("tea"), "b": OldNote("milk")})
    assert notes.fill("length", lambda note: len(note.title) + len(old)) == 2
    copies.update(notes)
    copies.update((f"{id}2", notes[id]) for id in notes)
    assert [note.length for note in copies.values()] == [5, 5, 6, 6]


def test_a_validator_that_reads_a_table_gets_a_clear_error(client):
    notes = client.table("notes", Note)

    @dataclass
    class Link:
        to: str | None

        def __post_init__(self):
            assert self.to is None or self.to in notes

    notes["a"] = Note("tea")
    link = Link(None)
    link.to = "a"  # so the validator is the first to read the table, for which it needs the node
    with pytest.raises(InvalidValue, match="validator"):
        client.table("links", Link).add(link)


def test_the_last_assignment_of_a_batch_holds_in_a_record_of_an_earlier_model(client):
    old = make_dataclass("Shelf", [("stock", dict[str, int])])
    new = make_dataclass("Shelf", [("stock", dict[str, int]), ("rows", list[int], field(default_factory=lambda: [1]))])
    client.table("shelves", old)["a"] = old({"tea": 1})
    shelves = client.table("shelves", new)
    with client.batch() as batch:
        batch.put(shelves, "a", new({}, [2]))
        batch.put(shelves, "a", new({"tea": 1}))
    assert shelves["a"] == new({"tea": 1}, [1])


@pytest.mark.parametrize(("day", "expected"), [(2, [8, 6, 4, 8]), (1, [8, 4, 8, 8])])
def test_an_edit_of_plain_values_merges_with_a_write_to_another_position_and_is_otherwise_refused(day, expected):
    model = make_dataclass("Week", [("hours", list[int])])
    ann, bob = Document("ann"), Document("bob")
    ours, theirs = ann.table("t", model), bob.table("t", model)
    ours["x"] = model([8, 8, 8, 8])
    sync(ann, bob)
    with pytest.raises(InvalidValue, match="`id`") if day == 1 else nullcontext(), ours.edit("x") as week:
        week.hours[1] = 6
        with theirs.edit("x") as other:
            other.hours[day] = 4
        sync(ann, bob)
    assert ours["x"].hours == expected
