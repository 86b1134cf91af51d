"""One node assigns another step to a position of a checklist, while a second node ticks the old step.
The new step must not be ticked."""

from dataclasses import dataclass

from gossamer.crdt import Document


@dataclass
class Step:
    owner: str
    text: str
    is_done: bool = False


@dataclass
class Card:
    steps: list[Step]


ann, bob = Document("ann"), Document("bob")
ann.table("cards", Card)["c"] = Card([Step("ann", "order paper")])
bob.apply(ann.changes_since(bob.clock))
with ann.table("cards", Card).edit("c") as card:
    card.steps[0] = Step("ann", "file taxes")
with bob.table("cards", Card).edit("c") as card:
    card.steps[0].is_done = True
ann.apply(bob.changes_since(ann.clock))

steps = ann.table("cards", Card)["c"].steps
assert steps == [Step("ann", "file taxes")], steps
