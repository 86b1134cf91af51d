"""A letter is deleted and collected, and another writer's letter that had followed it takes its place. Meanwhile the
deleted letter's author types at the same place, and then receives a snapshot.

Right: the new letter stays behind the other, as on a replica that has received all changes.
"""

import sys

from gossamer.crdt import Change, Document

# The changes of ann, kim and zoe, as release 0.8 has written them.
BEFORE = [
    "9501a3616e6e010193000191940ba17400a170",  # ann: "p"
    "9501a36b696d0102949200010291940ba17493000101a16491a3616e6e",  # kim: "pd"
    "9501a36b696d020393000191930ca17401",  # kim: "p"
    "9501a37a6f6501039494010100010391940ba17493000101a17692a36b696da3616e6e",  # zoe: "pdv"
    "9501a3616e6e02049494000201010391932da0c392a36b696da37a6f65",  # ann's barrier
    "9501a36b696d03059494000101020291932da0c292a37a6f65a3616e6e",  # kim's answer
]
PURGE = [
    "9501a37a6f6502069494000301020391932da0c292a36b696da3616e6e",  # zoe's answer
    "9501a3616e6e0307949201020391942ea17495010100000092020192a36b696da37a6f65",  # ann purges "d"
]
LATE = ["9501a36b696d040694000191940ba17493000101a15891a37a6f65"]  # kim: "pvX"


def replica(name, changes):
    document = Document(name)
    document.apply([Change.decode(bytes.fromhex(change)) for change in changes])
    return document


joiner = replica("joiner", BEFORE + LATE)
joiner.join(replica("sender", BEFORE + PURGE).snapshot())
observer = replica("observer", BEFORE + PURGE + LATE)
if not joiner.value == observer.value == {"t": "pvX"}:
    sys.exit(f"the same changes read {joiner.value} and {observer.value}")
