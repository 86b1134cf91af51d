"""Two writers are absent for so long that a third collects garbage twice without them. One of them then returns, and
receives a snapshot.

Right: it reads the same text as a replica that has received all changes.
"""

import sys

from gossamer.crdt import Document

ann, bob, leader = Document("ann"), Document("bob"), Document("leader")


def tell(source, target):
    target.apply(source.changes_since(target.clock))


def delete_and_collect(letter):
    text = leader.text("t")
    del text[str(text).index(letter)]
    sum(leader.collect_garbage_in_steps(is_awaited=lambda actor: False))


leader.text("t").append("x")
tell(leader, ann)
ann.text("t").append("a")
tell(ann, bob)
bob.text("t").append("b")
tell(bob, ann)
ann.text("t").insert(0, "c")

delete_and_collect("x")
tell(bob, leader)
delete_and_collect("a")

snapshot = leader.snapshot()
tell(ann, leader)
ann.join(snapshot)
if ann.value != leader.value:
    sys.exit(f"the same changes read {ann.value} and {leader.value}")
