"""A member applies the puts and the deletes of a batch in runs, with the outcome of single writes."""

import pytest

from tests.mesh.control.test_client_batch import write
from tests.mesh.control.test_client_tables import Product, Shop


def test_runs_keep_their_order_and_name_the_missing_record(world):
    shop = Shop(world, members=2)
    products = shop.products

    def put(ids, title):
        return lambda batch: [batch.put(products, id, Product(title)) for id in ids]

    def delete(ids):
        return lambda batch: [batch.delete(products, id) for id in ids]

    write(shop, put("abcd", "first"), put("ae", "second"), delete("bc"), put("c", "third"))
    expected = {"a": Product("second"), "c": Product("third"), "d": Product("first"), "e": Product("second")}
    assert shop.run(products.select()) == expected
    for ids, missing in (("abd", "b"), ("ada", "a"), ("fxg", "x")):
        with pytest.raises(KeyError) as raised:
            write(shop, put("fg", "undone"), delete(ids))
        assert raised.value.args == (missing,)
        assert shop.run(products.select()) == expected
    tables = [member.node.table("products", Product) for member in shop.members]
    world.run_until(lambda: all(dict(table.items()) == expected for table in tables))
