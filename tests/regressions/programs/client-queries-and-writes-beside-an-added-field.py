"""A model with a validator has got a field with a default. A client must find the older records by that
default, and must be able to replace them, also one that the validator refuses."""

from dataclasses import dataclass

from gossamer import Client, Node


@dataclass
class OldOrder:
    units: int


@dataclass
class Order:
    units: int
    status: str = "open"

    def __post_init__(self) -> None:
        if self.units < 1:
            raise ValueError("an order has at least one unit")


with Node("shop", listen="127.0.0.1:0", discovery=False) as node, Client(node.addresses) as client:
    node.table("orders", OldOrder).update({str(units): OldOrder(units) for units in range(4)})
    orders = client.table("orders", Order, index="status", strict=False)
    orders.put("2", Order(2, "done"))
    assert list(orders.where(status="open")) == ["1", "3"]
    assert list(orders.select(order="status", limit=2)) == ["2", "1"]
    assert orders.sum("units", {"status": "open"}) == 4
    orders.update({"0": Order(5), "1": Order(1, "done")})
    assert orders.where(status="done") == {"1": Order(1, "done"), "2": Order(2, "done")}
    assert orders.get("0") == Order(5)
