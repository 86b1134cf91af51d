"""A model converts an old field at each read, and clears it. A client's `put` is never ignored."""

from dataclasses import dataclass

from gossamer import Client, InvalidValue, Node


@dataclass
class OldParcel:
    kg: float


@dataclass
class Parcel:
    kg: float | None = None
    grams: int = 0

    def __post_init__(self) -> None:
        if self.kg is not None:
            self.grams = round(self.kg * 1000)
            self.kg = None


with Node("depot", listen="127.0.0.1:0", discovery=False) as node, Client(node.addresses) as client:
    node.table("parcels", OldParcel)["1"] = OldParcel(2.0)
    parcels = client.table("parcels", Parcel)
    try:
        parcels.put("1", Parcel(grams=2350))
    except InvalidValue:
        assert parcels.get("1") == Parcel(grams=2000)
        parcels.delete("1")  # the remedy that the error names
        parcels.put("1", Parcel(grams=2350))
    assert parcels.get("1") == Parcel(grams=2350), parcels.get("1")
