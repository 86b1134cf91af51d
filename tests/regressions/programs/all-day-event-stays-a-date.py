"""A calendar's pydantic model has `start: datetime | date`, where a date means all day. pydantic's own JSON round trip
keeps both kinds, and so does a table of dataclasses.

Right: each value comes back as it was stored, or the write is refused.
"""

import sys
from datetime import date, datetime, timedelta, timezone

from pydantic import BaseModel

from gossamer import InvalidValue, Node


class Event(BaseModel):
    start: datetime | date


class Deadline(BaseModel):
    start: date | datetime


wrong = []
with Node(discovery=False) as node:
    for record in (
        Event(start=date(2027, 1, 4)),
        Deadline(start=datetime(2027, 1, 4, tzinfo=timezone(timedelta(hours=1)))),
    ):
        model = type(record)
        assert model.model_validate_json(record.model_dump_json()) == record
        table = node.table(model.__name__, model)
        try:
            table["1"] = record
        except InvalidValue:
            continue
        if table["1"] != record:
            wrong.append(f"{record.start} came back as {table['1'].start}")
if wrong:
    sys.exit("; ".join(wrong))
