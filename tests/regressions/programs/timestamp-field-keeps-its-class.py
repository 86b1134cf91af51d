"""A field has a type like `pandas.Timestamp`. Right: a time of that type is stored, and comes back."""

from dataclasses import dataclass
from datetime import datetime

from gossamer.crdt import Document


class Moment(datetime):
    pass


@dataclass
class Reading:
    at: Moment


readings = Document("desk").table("readings", Reading)
readings["1"] = Reading(Moment(2027, 1, 4, 9, 30))
assert type(readings["1"].at) is Moment
