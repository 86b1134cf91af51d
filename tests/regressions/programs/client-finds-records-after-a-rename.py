"""A model computes a new field from an old one. A client's query must find what the node's finds."""

from dataclasses import dataclass

from gossamer import Client, Node


@dataclass
class OldReport:
    bird: str


@dataclass
class Report:
    bird: str = ""
    species: str | None = None

    def __post_init__(self) -> None:
        if self.species is None:
            self.species = self.bird


with Node("office", listen="127.0.0.1:0", discovery=False) as node, Client(node.addresses) as client:
    node.table("reports", OldReport).update({"1": OldReport("owl"), "2": OldReport("gull"), "3": OldReport("tern")})
    reports = client.table("reports", Report, index="species")
    reports.put("4", Report(species="heron"))
    assert list(reports.where(species="gull")) == ["2"]
    assert list(reports.select(order="species", limit=2)) == ["2", "4"]
    assert reports.count({"species": None}) == 0
