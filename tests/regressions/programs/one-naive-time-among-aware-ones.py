"""One sensor stores a time without a zone among times in UTC. A dashboard asks for the last hour of that sensor.

Right: the query raises, and does not guess the zone or leave the record out."""

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

from gossamer.crdt import Document, InvalidValue, Range


@dataclass
class Reading:
    sensor: str
    at: datetime


now = datetime(2027, 1, 4, tzinfo=UTC)
for index in ((), ("sensor", "at")):
    logger = Document("logger")
    readings = logger.table("readings", Reading, index=index)
    readings.update({str(number): Reading("hall", now - timedelta(minutes=number)) for number in range(90)})
    cellar = Document("cellar")
    cellar.table("readings", Reading)["naive"] = Reading("cellar", datetime(2027, 1, 4))
    logger.join(cellar.snapshot())
    last_hour = Range(now - timedelta(hours=1), None)
    try:
        readings.count({"sensor": "cellar", "at": last_hour})
    except InvalidValue:
        continue
    raise AssertionError("times with and without a zone were compared")
