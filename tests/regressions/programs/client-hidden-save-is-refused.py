"""A model converts an old field at each read. A client's `save` must take effect, or raise."""

from contextlib import suppress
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
    with suppress(InvalidValue):
        parcels.save("1", Parcel(grams=2350), base=parcels.get("1"))
        assert parcels.get("1") == Parcel(grams=2350), parcels.get("1")
