"""One sensor stores a time without a zone among times in UTC. A dashboard asks for the last hour of another sensor.

Right: the query answers, since it excludes that record."""

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

from gossamer.crdt import Document, Range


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
    assert readings.count({"at": last_hour, "sensor": "hall"}) == 61
