"""What an index updates with each write equals what reading all records gives."""

from dataclasses import dataclass

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossamer.crdt import Document, InvalidValue
from gossamer.crdt.mirror.index import STEP_RECORDS
from tests.crdt.models import send
from tests.crdt.test_table_merges import some


@dataclass
class Item:
    units: int


def require_recomputed(doc, index):
    stored = doc.get("items")
    invalid = sorted(id for id, fields in stored.items() if type(fields["units"]) is not int)
    items = doc.table("items", Item, index=index)
    assert len(items) == items.count() == len(stored)
    assert list(items.invalid()) == invalid
    lenient = doc.table("items", Item, index=index, strict=False)
    total = sum(fields["units"] for id, fields in stored.items() if id not in invalid)
    assert lenient.sum("units") == total
    if invalid:
        with pytest.raises(InvalidValue, match="invalid"):
            items.sum("units")
    else:
        assert items.sum("units") == total


@some
@given(st.randoms(use_true_random=True), st.sampled_from([(), "units"]))
def test_invalid_records_follow_damage_repairs_and_deletes(rng, index):
    writer = Document("a")
    reader = Document("b")
    items = writer.table("items", Item, index=index)
    # The table takes several steps to index, and each write concerns only one of a few records.
    items.update({str(number): Item(number) for number in range(2 * STEP_RECORDS + 1)})
    edited = rng.sample(list(items), 3)
    for _ in range(30):
        id = rng.choice(edited)
        match rng.choice(["damage", "damage", "repair", "put", "delete", "roll back", "send"]):
            case "damage" if id in items:
                writer.map("items").map(id)["units"] = "many"
            case "repair" if id in items:
                writer.map("items").map(id)["units"] = 1
            case "put":
                items[id] = Item(2)
            case "delete" if id in items:
                del items[id]
            case "roll back":
                with pytest.raises(ZeroDivisionError), writer.transaction():
                    items[id] = Item(3)
                    require_recomputed(writer, index)
                    raise ZeroDivisionError
            case "send":
                send(writer, reader, by_snapshot=rng.random() < 0.3)
                require_recomputed(reader, index)
        require_recomputed(writer, index)
