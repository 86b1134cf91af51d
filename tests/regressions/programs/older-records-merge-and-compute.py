"""Older records are edited through a model that converts them. Some fields read back differently, as they should."""

from dataclasses import dataclass, replace
from typing import Annotated

from gossamer.crdt import Counter, Document


@dataclass
class OldBox:
    kg: int
    stock: Annotated[int, Counter]


@dataclass
class Box(OldBox):
    grams: int | None = None
    available: bool = True
    label: str = ""
    version: int = 1

    def __post_init__(self):
        if self.grams is None:
            self.grams = self.kg * 1000
        if self.version == 1:
            self.version, self.label = 2, f"{self.kg} kg"
        self.available = self.stock > 0


desk = Document("desk")
desk.table("boxes", OldBox).update({id: OldBox(2, 1) for id in "abc"})
boxes = desk.table("boxes", Box)

shown = boxes["a"]  # a form sells the last one, while another restocks
with boxes.edit("a") as box:
    box.stock += 5
boxes.save("a", replace(shown, stock=0), base=shown)
assert (boxes["a"].stock, boxes["a"].available) == (5, True)

with boxes.edit("b") as box:  # it is converted only while it is missing
    box.grams = 2350
assert boxes["b"].grams == 2350

boxes["c"] = replace(boxes["c"], label="heavy")  # an assignment also stores the version
assert boxes["c"].label == "heavy"
