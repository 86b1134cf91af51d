"""The tables of a shop, and what a till or the office does with them. No call here waits for the network."""

from collections import deque
from collections.abc import AsyncIterator
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from typing import Annotated

from gossamer import Counter, Node, Range, RecordChange

UNDO_STEPS_MAX = 20
NEWEST_SALES_MAX = 8

# A Decimal is a float in SQL, so the statement adds whole cents.
TOTALS = """
    SELECT till, count(*) AS count, sum(CAST(round(amount * 100) AS INTEGER)) AS cents
    FROM sales WHERE at >= ? AND at < ? GROUP BY till
"""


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


@dataclass(frozen=True)
class Total:
    till: str
    count: int = 0
    cents: int = 0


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
        self.sales = node.table("sales", Sale, index="at")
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

    def totals(self, day: date) -> AsyncIterator[list[Total]]:
        """A live query: what each till has sold on ``day``, now and after each sale on any node."""
        span = span_of(day)
        return self.node.live(TOTALS, span.low, span.high, returns=Total)

    def report(self, day: date, totals: list[Total]) -> dict:
        """The figures of ``totals`` with the tills that have sold nothing, and the newest sales."""
        by_till = {till: Total(till) for till in self.tills} | {total.till: total for total in totals}
        return {
            "day": day,
            **figures(totals),
            "tills": [{"name": till, **figures([by_till[till]])} for till in sorted(by_till)],
            "newest": list(self.sales.select({"at": span_of(day)}, order="-at", limit=NEWEST_SALES_MAX).values()),
        }


def span_of(day: date) -> Range:
    """From midnight to midnight, in this machine's time zone."""
    midnight = datetime.combine(day, time.min)
    return Range(midnight.astimezone(), (midnight + timedelta(days=1)).astimezone())


def figures(totals: list[Total]) -> dict:
    cents = sum(total.cents for total in totals)
    return {"total": Decimal(cents).scaleb(-2), "count": sum(total.count for total in totals)}
