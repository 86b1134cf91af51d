"""Two documents without a clock share a dict. In their first edits, one adds an entry and one removes another.

Right: the removed entry stays removed, although the other edit has copied it."""

from dataclasses import dataclass

from gossamer.crdt import Document


@dataclass
class Menu:
    prices: dict[str, int]


ann = Document("ann")
ann.map("menus").setdefault("lunch", {"prices": {"tea": 1, "cake": 2}})
bob = Document.load(ann.snapshot(), "bob")
with ann.table("menus", Menu).edit("lunch") as menu:
    menu.prices["soup"] = 3
with bob.table("menus", Menu).edit("lunch") as menu:
    del menu.prices["cake"]
ann.join(bob.snapshot())
assert ann.table("menus", Menu)["lunch"] == Menu({"tea": 1, "soup": 3})
