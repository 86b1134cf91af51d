"""A restore of an export without a table deletes that table, and the default below it."""

from dataclasses import dataclass

from gossamer.crdt import Document


@dataclass
class Bag:
    items: list[int]


ann, bob = Document("ann", clock_ms=lambda: 1000), Document("bob", clock_ms=lambda: 2000)
empty = ann.export()
for doc in (ann, bob):
    doc.defaults({"bags": {}})
ann.table("bags", Bag)["a"] = Bag([1])
bob.table("bags", Bag)["a"] = Bag([])  # the later record wins
ann.apply(bob.changes_since(ann.clock))
assert ann.restore(empty).deleted == ["bags"]
assert ann.value == {}
assert not ann.table("bags", Bag)
