"""A field has a type like `pandas.Timestamp`, and the program stores a date or seconds in it. Right: both stay."""

from dataclasses import dataclass
from datetime import datetime

from gossamer.crdt import Document


class Moment(datetime):
    pass


@dataclass
class Reading:
    at: Moment


readings = Document("desk").table("readings", Reading)
readings.update({"1": Reading("2027-01-04"), "2": Reading(1_800_000_000)})
assert [reading.at for reading in readings.values()] == ["2027-01-04", 1_800_000_000]
