"""Inside a transaction, packed creations and deletes equal the same writes made one operation at a time."""

from contextlib import suppress
from dataclasses import dataclass
from random import Random
from typing import Annotated

import msgspec
import pytest

from gossamer.crdt import Change, ChangeTooLarge, Document, InvalidBytes, Text
from gossamer.crdt.engine import paging, transaction
from gossamer.crdt.engine.creations import RECORDS_MAX, Creations
from gossamer.crdt.engine.parts import parts_of
from gossamer.crdt.engine.rebase import Rebase
from tests.crdt.test_rows import (
    SEEDS,
    START_MS,
    LooseSale,
    Sale,
    TaggedSale,
    compact,
    in_blocks,
    packing_document,
    random_sale,
    spelled_out,
)
from tests.inside import rows_of, stores_of

pytestmark = pytest.mark.usefixtures("small_blocks")


@pytest.fixture(autouse=True)
def small_transactions_are_packed(monkeypatch):
    monkeypatch.setattr(transaction, "PARTS_OPS_MIN", 0)


@dataclass
class Address:
    town: str
    lines: list[str]


@dataclass
class Customer:
    at: int
    address: Address
    roles: set[str]


@dataclass
class Order:
    at: int
    stops: list[Address]
    note: Annotated[str, Text]


class Undone(Exception):
    pass


def random_record(rng, model):
    if model not in (Customer, Order):
        return random_sale(rng, model)
    address = Address(rng.choice("xé"), rng.choice([[], ["a", "b"]]))
    if model is Order:
        return Order(
            rng.randrange(9), rng.choice([[], [address], [address, Address("y", ["c"])]]), rng.choice(["", "é😀"])
        )
    return Customer(rng.randrange(9), address, rng.choice([set(), {"r", "s"}]))


def write_block(doc, model, rng, expected, depth=0):
    """Make random writes in a block, which may be undone. Returns what the tables, as plain dicts, have after it."""
    inside = {key: dict(records) for key, records in expected.items()}
    with suppress(Undone), doc.transaction():
        for _ in range(rng.randint(1, 7)):
            key = rng.choice(["t", "t", doc.actor])
            table = doc.table(key, model, index="at")
            records = inside[key]
            act = rng.randrange(10)
            first = rng.randrange(200)
            new = {str(n): random_record(rng, model) for n in range(first, first + rng.randint(1, 6))}
            some = rng.sample([*records][-8:], min(len(records), rng.randint(1, 3)))
            if act < 2:
                table.update(new)
                records |= new
            elif act < 4:
                for id, record in new.items():
                    table[id] = records[id] = record
            elif act == 4:
                for id in some:
                    table[id] = records[id] = random_record(rng, model)
            elif act == 5:
                for id in some:
                    del table[id], records[id]
            elif act == 6:
                rows_of(table).delete_all(some)
                inside[key] = {id: record for id, record in records.items() if id not in some}
            elif act == 7 and depth < 2:
                inside = write_block(doc, model, rng, inside, depth + 1)
            elif act == 8 and key != "t":  # a concurrent edit would leave a part of an expired record
                assert table.expire(before="2") == sum(id < "2" for id in records)
                inside[key] = {id: record for id, record in records.items() if id >= "2"}
            elif act == 8:
                doc.counter("visits").increment()
            else:
                assert table.select({"at": 3}) == {id: record for id, record in records.items() if record.at == 3}
        if rng.random() < 0.3:
            raise Undone
        expected = inside
    assert tables_of(doc, model) == expected
    return expected


def tables_of(doc, model):
    tables = {key: doc.table(key, model, index="at") for key in ("t", doc.actor)}
    found = {key: dict(table.items()) for key, table in tables.items()}
    assert all(len(table) == len(found[key]) for key, table in tables.items())
    return found


@pytest.mark.parametrize("model", [Sale, TaggedSale, LooseSale, Customer, Order])
@pytest.mark.parametrize("seed", SEEDS)
def test_packed_transactions_equal_single_operations(seed, model):
    """Each replica has a twin of the same name. That makes the same calls, but each of its operations is checked."""
    rng, disk, log, twins_log = Random(seed), {}, [], []
    twins = {}
    for name in "abc":
        twin = Document(name, lambda: START_MS + len(twins_log), twins_log.append, keep_history=False)
        twin.check_op = lambda op: None
        doc = packing_document(name, log, disk)
        twins[doc] = twin

    def receive(doc, count):
        events = doc.apply([Change.decode(change.encode()) for change in log[:count]])
        assert sorted(events, key=repr) == sorted(twins[doc].apply(twins_log[:count]), key=repr)

    for _ in range(30):
        doc = rng.choice([*twins])
        act = rng.randrange(6)
        if act < 3:
            block_seed = rng.random()
            for replica in (doc, twins[doc]):
                write_block(replica, model, Random(block_seed), tables_of(replica, model))
        elif act < 5:
            receive(doc, rng.randint(len(log) // 2, len(log)))
        else:
            compact(doc, disk)
        assert (doc.clock, doc.digest()) == (twins[doc].clock, twins[doc].digest())
    for doc in 2 * [*twins]:  # the first round may write
        receive(doc, len(log))
    for doc, twin in twins.items():
        assert Document.load(doc.snapshot(), "copy").snapshot() == Document.load(twin.snapshot(), "copy").snapshot()
        paging.check_blocks(in_blocks(doc, disk).maps, doc.clock, disk.__getitem__)
    assert not any(change.is_packed for change in twins_log)


def test_a_loop_of_puts_is_encoded_like_one_update():
    records = {f"{n:04}": Sale("x", n, None) for n in range(RECORDS_MAX + 9)}
    logs = [], []
    looping, updating = [packing_document("ann", log, {}) for log in logs]
    with looping.transaction():
        for id, record in records.items():
            looping.table("t", Sale)[id] = record
    with updating.transaction():
        updating.table("t", Sale).update(records)
    (looped,), (updated,) = logs
    assert looped == updated
    assert [len(part.packed.ids) for part in parts_of(Change.decode(looped.encode()).ops)] == [RECORDS_MAX, 9]
    assert stores_of(looping)["t"].paged.encoded("0100") is not None


def test_a_loop_of_large_puts_stays_within_the_limits_of_a_reader():
    log = []
    doc = packing_document("ann", log, {})
    records = {str(n): Sale("x" * 60_000, n, None) for n in range(10)}
    with doc.transaction():
        for id, record in records.items():
            doc.table("t", Sale)[id] = record
    other = Document("ben")
    other.apply([Change.decode(change.encode()) for change in log])
    assert dict(other.table("t", Sale)) == records


def test_a_record_that_the_program_changes_after_its_put_is_sent_as_it_was():
    log = []
    doc = packing_document("ann", log, {})
    records = {id: LooseSale("x", 1, None, {"a": [1]}) for id in "123"}
    with doc.transaction():
        doc.table("t", LooseSale)["1"] = records["1"]
        doc.table("t", LooseSale).update({id: records[id] for id in "23"})
        for record in records.values():
            record.extra["a"].append(2)
    other = Document("ben")
    other.apply([Change.decode(change.encode()) for change in log])
    assert [record.extra for record in other.table("t", LooseSale).values()] == 3 * [{"a": [1]}]


def test_in_a_small_transaction_only_a_single_creation_is_packed(monkeypatch):
    log = []
    doc = packing_document("ann", log, {})
    monkeypatch.undo()  # so the transaction counts as small
    for keys in ("t", "uv"):
        with doc.transaction():
            for key in keys:
                doc.table(key, Sale).update({id: Sale("x", 1, None) for id in "123"})
    single, mixed = [Change.decode(change.encode()) for change in log]
    assert type(single.ops) is Creations
    assert not mixed.is_packed and mixed.count == 2 * single.count


def test_an_endless_loop_of_puts_is_stopped_and_undone():
    log = []
    doc = packing_document("ann", log, {})
    table = doc.table("t", Sale)
    with pytest.raises(ChangeTooLarge), doc.transaction():
        for number in range(10_000):
            table[str(number)] = Sale("x" * 2000, number, None)
    assert number < 5000
    assert not log and not stores_of(doc)


CREATION = (109, "t", ["a"], b"", ["1"], [[1]])
WRITE = (4, ("t", "1", "b"), b"\x02", ())


@pytest.mark.parametrize(
    "ops",
    [
        [(120,)],
        [(120,), (120,), CREATION],
        [CREATION, (120,)],
        [CREATION, WRITE],
        [(120,), WRITE, (109, "t", ["a"], b"", ["1", "1"], [[1], [2]])],
        [(120,), CREATION, (4, ("t", "1", "b"), b"\xc1", ())],
        [(120,), CREATION, (4, ("t", "1", "b"), b"\x02", (0, 1))],
    ],
)
def test_malformed_parts_are_refused(ops):
    with pytest.raises(InvalidBytes):
        Change.decode(msgspec.msgpack.encode((1, "ann", 1, START_MS, (0, 1, ops))))


@pytest.mark.parametrize("ops", [[WRITE, CREATION], [CREATION, WRITE], [CREATION, CREATION]])
def test_parts_that_write_one_record_equal_their_operations(ops):
    doc = packing_document("ben", [], {})
    for first in "ab":
        doc.table("t", Sale).update({first + id: Sale("x", 1, None) for id in "123"})
    twin = Document.load(doc.snapshot(), "twin")
    change = Change.decode(msgspec.msgpack.encode((1, "ann", 1, START_MS, (0, 1, [(120,), *ops]))))
    doc.apply([change])
    twin.apply([spelled_out(change)])
    assert doc.digest() == twin.digest()


def test_a_transaction_that_moves_to_a_new_log_stays_packed():
    log = []
    copy = packing_document("old", log, {})
    table = copy.table("t", TaggedSale)
    sale = TaggedSale(till="x", tags=["a", "b"], at=1, price=None, codes=[1])
    table.update(dict.fromkeys("123", sale))
    before = Document.load(copy.snapshot(), "reader")
    with copy.transaction():
        table.update(dict.fromkeys("456", sale))
        del table["1"], table["5"]
        table["7"] = sale
    (moved,) = Rebase(before, "new", {"old": before.clock["old"]}).repeat(log[-1])
    moved = Change.decode(moved.encode())
    assert [type(part) is Creations for part in parts_of(moved.ops)] == [True, False, True]
    before.apply([moved])
    assert dict(before.table("t", TaggedSale)) == dict.fromkeys("23467", sale)
