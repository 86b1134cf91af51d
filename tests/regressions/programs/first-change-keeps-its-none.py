"""The first transaction of a document without a clock adds a record, and sets its dict to None.

Right: the record has None there. 0.6 took that write for a default, and hid it."""

from dataclasses import dataclass

from gossamer.crdt import Document


@dataclass
class Menu:
    prices: dict[str, int] | None


doc = Document("ann")
menus = doc.table("menus", Menu)
with doc.transaction():
    menus["lunch"] = Menu({"tea": 1})
    with menus.edit("lunch") as menu:
        menu.prices = None
assert dict(menus) == {"lunch": Menu(None)}
