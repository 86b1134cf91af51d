"""Two writers are absent for so long that a third collects garbage twice without them. One of them then returns, and
receives a snapshot.

Right: it reads the same text as a replica that has received all changes.
"""

import sys

from gossamer.crdt import Change, Document

# The changes of ann, bob and the leader, as release 0.8 has written them.
BEFORE = [
    "9501a66c6561646572010193000191940ba17400a178",  # leader: "x"
    "9501a3616e6e0102949200010291940ba17493000101a16191a66c6561646572",  # ann: "xa"
    "9501a3626f6201039494010100010391940ba17493000101a16292a3616e6ea66c6561646572",  # bob: "xab"
]
PURGES = [
    "9501a66c6561646572020293000191930ca17401",  # it deletes "x"
    "9501a66c6561646572030393000191942ea1740290",  # and purges it
    "9501a66c65616465720404949201010191930ca17495010100000092a3616e6ea3626f62",  # the same for "a"
    "9501a66c6561646572050594000191942ea17495010100000092020192a3616e6ea3626f62",
]
LATE = ["9501a3616e6e0204949201010291940ba17493000100a16392a66c6561646572a3626f62"]  # ann: "cxab"


def replica(name, changes):
    document = Document(name)
    document.apply([Change.decode(bytes.fromhex(change)) for change in changes])
    return document


joiner = replica("joiner", BEFORE + LATE)
joiner.join(replica("sender", BEFORE + PURGES).snapshot())
observer = replica("observer", BEFORE + PURGES + LATE)
if not joiner.value == observer.value == {"t": "bc"}:
    sys.exit(f"the same changes read {joiner.value} and {observer.value}")
