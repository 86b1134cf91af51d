"""A new model converts the old field `kg` to `grams` at each read. A user then corrects the weight of an old record.

On 0.5 the write returns, and the old weight stays. It must either show, or raise `InvalidValue`.
"""

import sys
from dataclasses import dataclass

from gossamer import InvalidValue
from gossamer.crdt import Document


@dataclass
class OldParcel:
    kg: int


@dataclass
class Parcel:
    kg: int | None = None
    grams: int = 0

    def __post_init__(self):
        if self.kg is not None:
            self.kg, self.grams = None, self.kg * 1000


def save(id):
    parcels.save(id, Parcel(grams=2350), base=parcels[id])


def assign(id):
    parcels[id] = Parcel(grams=2350)


def edit(id):
    with parcels.edit(id) as parcel:
        parcel.grams = 2350


desk = Document("desk")
parcels = desk.table("parcels", Parcel)
for write in (save, assign, edit):
    id = desk.table("parcels", OldParcel).add(OldParcel(2))
    try:
        write(id)
    except InvalidValue:
        continue
    if parcels[id].grams != 2350:
        sys.exit(f"{write.__name__} of 2350 grams returned without an error, but the record has {parcels[id].grams}")
