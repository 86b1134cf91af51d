"""A slow `edit` takes a payment, and a handler adds a note meanwhile. Both set `changed_by`.
The payment and the note must both be stored."""

from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from gossamer import Node, Request


@dataclass
class Order:
    is_paid: bool = False
    note: str = ""
    changed_by: str = ""


with Node("till", listen="127.0.0.1:0", discovery=False) as node, ThreadPoolExecutor() as pool:
    orders = node.table("orders", Order)
    orders["7"] = Order()

    @node.on("note")
    async def note(request: Request[str]) -> None:
        with orders.edit("7") as order:
            order.note, order.changed_by = request.body, "kitchen"

    with orders.edit("7") as order:
        pool.submit(lambda: node.request("till", "note", "no salt")).result(30)
        order.is_paid, order.changed_by = True, "till"
    assert orders["7"] == Order(True, "no salt", "till"), orders["7"]
