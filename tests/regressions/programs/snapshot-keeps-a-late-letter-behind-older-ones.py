"""A letter is deleted and collected, and another writer's letter that had followed it takes its place. Meanwhile the
deleted letter's author types at the same place, and then receives a snapshot.

Right: the new letter stays behind the other, as on a replica that has received all changes.
"""

import sys

from gossamer.crdt import Document

ann, kim, zoe = documents = Document("ann"), Document("kim"), Document("zoe")


def tell(source, *targets):
    for target in targets:
        target.apply(source.changes_since(target.clock))


for document, letter in (ann, "p"), (kim, "d"):
    document.text("t").append(letter)
    tell(document, *documents)
del kim.text("t")[1]
zoe.text("t").append("v")
tell(kim, ann)
tell(zoe, ann)
ann.collect_garbage()
for document in kim, zoe:
    tell(ann, document)
    document.collect_garbage(lead=False)
    tell(document, ann)
assert ann.collect_garbage(lead=False) == 1

kim.text("t").append("X")
snapshot = ann.snapshot()
tell(kim, ann)
kim.join(snapshot)
if not kim.value == ann.value == {"t": "pvX"}:
    sys.exit(f"the same changes read {kim.value} and {ann.value}")
