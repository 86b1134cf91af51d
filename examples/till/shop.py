"""The tables of a shop, and what a till or the office does with them. No call here waits for the network."""

from collections import deque
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from typing import Annotated

from gossamer import Counter, Node, Range, RecordChange

UNDO_STEPS_MAX = 20
NEWEST_SALES_MAX = 8


@dataclass
class Product:
    name: str
    price: Decimal
    stock: Annotated[int, Counter]  # the sales of all tills add up, also those made offline


@dataclass(frozen=True)
class Sale:
    at: datetime
    till: str
    item: str
    amount: Decimal


FIRST_PRODUCTS = {
    "coffee": Product("Coffee", Decimal("2.80"), 60),
    "croissant": Product("Croissant", Decimal("1.90"), 24),
    "juice": Product("Orange juice", Decimal("3.40"), 18),
    "tea": Product("Tea", Decimal("2.20"), 40),
}


class Shop:
    """One node's copy of the shop. A call for a product that was deleted raises ``KeyError``."""

    def __init__(self, node: Node) -> None:
        self.node = node
        self.is_till = node.name != "office"
        self.products = node.table("products", Product)
        self.sales = node.table("sales", Sale, index=("at", "till", "amount"))
        self.tills = node.set("tills")
        self.undo_stack: deque[RecordChange[Product]] = deque(maxlen=UNDO_STEPS_MAX)

        # Every node declares these at every start. That resets no price, and restores no deleted product.
        self.products.defaults(FIRST_PRODUCTS)
        if self.is_till and node.name not in self.tills:
            self.tills.add(node.name)

    def sell(self, id: str) -> Sale:
        with self.node.space().transaction(), self.products.edit(id) as product:
            product.stock -= 1
            sale = Sale(datetime.now(UTC), self.node.name, product.name, product.price)
            self.sales.add(sale)
        return sale

    def save(self, id: str, product: Product, base: Product) -> None:
        """Write only what the user has changed in a form that showed ``base``. The stock gets the difference."""
        change = self.products.save(id, product, base=base)
        if change.new != change.old:
            self.undo_stack.append(change)

    def delete(self, id: str) -> None:
        product = self.products.pop(id)
        self.undo_stack.append(RecordChange(id=id, old=product, new=None, member=self.node.name, local=True))

    def undo(self) -> bool:
        """Revert this node's latest save or delete. Returns False if newer values have replaced all of it."""
        reverted = self.products.revert(self.undo_stack.pop())
        return reverted.new != reverted.old

    def price_list(self) -> list[dict]:
        """The products by name, each with the member that last wrote its price, and the time."""
        return [
            {"id": id, "product": product, "priced": self.products.changed(id)["price"]}
            for id, product in self.products.select(order="name").items()
        ]

    def report(self, day: date) -> dict:
        """The sales of ``day``, in this machine's time zone."""
        midnight = datetime.combine(day, time.min)
        that_day = {"at": Range(midnight.astimezone(), (midnight + timedelta(days=1)).astimezone())}
        return {
            "day": day,
            **self._totals(that_day),
            "tills": [{"name": till, **self._totals({**that_day, "till": till})} for till in sorted(self.tills)],
            "newest": list(self.sales.select(that_day, order="-at", limit=NEWEST_SALES_MAX).values()),
        }

    def _totals(self, where: dict) -> dict:
        return {"total": self.sales.sum("amount", where), "count": self.sales.count(where)}
