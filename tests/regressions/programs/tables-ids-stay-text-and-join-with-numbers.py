"""Ids with leading zeros stay text, and join with integers. Another affinity of either column would change that."""

from dataclasses import dataclass

from gossamer import Node


@dataclass
class Customer:
    name: str


@dataclass
class Order:
    customer: int


with Node("desk", listen="127.0.0.1:0", discovery=False) as node:
    node.table("customers", Customer).update({"007": Customer("Ann"), "400": Customer("Ben"), "99": Customer("Cal")})
    node.table("orders", Order, index="customer").update({"a": Order(7), "b": Order(99), "c": Order(400)})
    rows = node.sql("SELECT c._id FROM orders LEFT JOIN customers AS c ON c._id = customer ORDER BY 1")
    assert [row["_id"] for row in rows] == ["007", "400", "99"], rows
    assert node.sql("SELECT _id FROM orders WHERE customer = ?", "99") == [{"_id": "b"}]  # as from a URL
