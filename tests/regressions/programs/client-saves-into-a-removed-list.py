"""While a client's form adds to a list, another user sets it to None. Right: the removal wins."""

from dataclasses import dataclass

from gossamer import Client, Node


@dataclass
class Note:
    title: str
    tags: list[str] | None = None


with Node("desk", listen="127.0.0.1:0", discovery=False) as node, Client(node.addresses) as client:
    notes = client.table("notes", Note)
    notes.put("1", Note("tea", ["hot"]))
    base = notes.get("1")
    node.table("notes", Note)["1"] = Note("tea")
    notes.save("1", Note("tea", ["hot", "green"]), base=base)
    assert notes.get("1") == Note("tea"), notes.get("1")
