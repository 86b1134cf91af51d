"""An `edit` waits for a pool's thread, which reads the same record to print its label."""

from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from gossamer import Node


@dataclass
class Parcel:
    address: str
    label: str = ""


with Node("desk", listen="127.0.0.1:0", discovery=False) as node, ThreadPoolExecutor() as pool:
    parcels = node.table("parcels", Parcel)
    parcels["7"] = Parcel("Mill Lane")
    with parcels.edit("7") as parcel:
        parcel.label = pool.submit(lambda: parcels["7"].address.upper()).result(15)
    assert parcels["7"].label == "MILL LANE"
