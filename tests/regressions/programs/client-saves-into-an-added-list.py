"""A model has gained an optional list, which its code makes empty. Right: a client's `save` adds to an older record."""

from copy import deepcopy
from dataclasses import dataclass

from gossamer import Client, Node


@dataclass
class OldNote:
    title: str


@dataclass
class Note:
    title: str
    tags: list[str] | None = None

    def __post_init__(self) -> None:
        self.tags = self.tags or []


with Node("desk", listen="127.0.0.1:0", discovery=False) as node, Client(node.addresses) as client:
    node.table("notes", OldNote)["1"] = OldNote("tea")
    notes = client.table("notes", Note)
    base = notes.get("1")
    form = deepcopy(base)
    form.tags.append("green")
    notes.save("1", form, base=base)
    assert notes.get("1").tags == ["green"], notes.get("1")
