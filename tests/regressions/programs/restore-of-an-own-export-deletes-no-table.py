"""A restore of a document's own export writes nothing, also if a table has only empty records above a default."""

from dataclasses import dataclass

from gossamer.crdt import Document


@dataclass
class Bag:
    items: list[int]


ann, bob = Document("ann", clock_ms=lambda: 1000), Document("bob", clock_ms=lambda: 2000)
for doc in (ann, bob):
    doc.defaults({"bags": {}})
ann.table("bags", Bag)["a"] = Bag([1])
bob.table("bags", Bag)["a"] = Bag([])  # the later record wins
ann.apply(bob.changes_since(ann.clock))
assert ann.table("bags", Bag)["a"] == Bag([])
assert ann.restore(ann.export()).deleted == []
