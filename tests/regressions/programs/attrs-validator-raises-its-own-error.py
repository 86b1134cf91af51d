"""A validator needs a list that is not loaded yet. Right: the query raises, and later the whole sum."""

import attrs

from gossamer.crdt import Document, InvalidValue

CURRENCIES = {"EUR"}


class UnknownCurrency(Exception):
    pass


def known(_, __, currency):
    if currency not in CURRENCIES:
        raise UnknownCurrency(currency)


@attrs.define
class Sale:
    currency: str = attrs.field(validator=known)
    cents: int = 1


sales = Document("till").table("sales", Sale)
sales["1"] = Sale("EUR")
CURRENCIES.clear()
try:
    raise AssertionError(sales.sum("cents"))
except InvalidValue as wrong:
    assert "UnknownCurrency: EUR" in str(wrong)
    CURRENCIES.add("EUR")
assert sales.sum("cents") == 1
