"""A creation wins over an earlier concurrent delete, so its writer is the author of all fields."""

from dataclasses import dataclass

from gossamer.crdt import Document


@dataclass
class Card:
    title: str
    tags: list[str]


ann = Document("ann", clock_ms=lambda: 1_800_000_005_000)
bob = Document("bob", clock_ms=lambda: 1_800_000_001_000)
cards = ann.table("cards", Card)
cards["a"] = Card("Tea", [])
bob.table("cards", Card)["a"] = Card("Milk", [])
del bob.table("cards", Card)["a"]
ann.apply(bob.changes_since(ann.clock))
assert cards.changed("a")["tags"].member == "ann"
