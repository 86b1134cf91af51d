"""An item of a list shows the default of a field that is newer than it, and a field that was emptied stays empty."""

from copy import deepcopy
from dataclasses import asdict, dataclass, field
from random import Random
from typing import Annotated

import pytest

from gossamer.crdt import Counter, Document, Text
from tests import inside
from tests.crdt import models


@dataclass
class Stock:
    shelf: str = "top"
    left: Annotated[int, Counter] = 3
    bins: list[int] = field(default_factory=list)


@dataclass
class OldLine:
    id: str
    price: int = 0


@dataclass
class Line(OldLine):
    tags: list[str] = field(default_factory=lambda: ["new"])
    sizes: set[str] = field(default_factory=lambda: {"m"})
    extras: dict[str, int] = field(default_factory=lambda: {"bag": 1})
    count: Annotated[int, Counter] = 5
    note: Annotated[str, Text] = "todo"
    stock: Stock = field(default_factory=Stock)
    spare: Stock = field(default_factory=lambda: Stock("low", 7, [1]))


@dataclass
class OldOrder:
    lines: list[OldLine]


@dataclass
class Order:
    lines: list[Line]


EMPTIED = {
    "tags": [],
    "sizes": set(),
    "extras": {},
    "count": 0,
    "note": "",
    "stock": Stock(left=0),
    "spare": Stock(left=0),
}
FILLED = {
    "tags": ["new", "hot"],
    "sizes": {"l"},
    "extras": {"box": 2},
    "count": 9,
    "note": "to do",
    "stock": Stock("mid", 4, [2]),
    "spare": Stock("low", 8, [1, 2]),
}
ACTIONS = ["old", "old", "edit", "save", "put", "revert", "old revert", "trash", "delete", "copy", "restore"]


def sync(*docs):
    for _ in range(3):  # repairs are writes too
        for doc in docs:
            for other in docs:
                if other is not doc:
                    doc.join(other.snapshot())
                    doc.reconcile()


@dataclass
class BlankOrder:
    paid: bool = False


def replicas(written_by="put"):
    one, other = Document("a"), Document("b")
    orders = one.table("orders", OldOrder)
    order = OldOrder([OldLine("tea"), OldLine("jam")])
    if written_by == "put":
        orders["o"] = order
    elif written_by == "defaults":
        orders.defaults({"o": order})
    else:
        one.table("orders", BlankOrder)["o"] = BlankOrder()
        orders.fill("lines", lambda _: order.lines)
    sync(one, other)
    return one, other


def change(lines, rng, id):
    """Make a random change to plain objects. The same seed makes the same change."""
    action = rng.choice(["set", "set", "set", "add", "remove", "move"]) if lines else "add"
    values = deepcopy(rng.choice([EMPTIED, FILLED]))
    name = rng.choice(sorted(values))
    if action == "add":
        lines.insert(rng.randint(0, len(lines)), Line(id, **{name: values[name]}))
    elif action == "set":
        setattr(rng.choice(lines), name, values[name])
    elif action == "remove":
        lines.pop(rng.randrange(len(lines)))
    else:
        lines.append(lines.pop(rng.randrange(len(lines))))


@pytest.mark.parametrize("seed", range(30))
@pytest.mark.parametrize("written_by", ["put", "defaults", "fill"])
def test_two_versions_of_a_model_show_what_plain_objects_do(written_by, seed):
    rng = Random(seed)
    docs = list(replicas(written_by))
    expected = Order([Line("tea"), Line("jam")])
    exports = []
    for step in range(25):
        doc = rng.choice(docs)
        orders = doc.table("orders", Order)
        action = rng.choice(ACTIONS)
        how = rng.random()
        if action in ("edit", "save", "put"):
            change(expected.lines, Random(how), f"i{step}")
        if action == "old":
            with doc.table("orders", OldOrder).edit("o") as order:
                order.lines.append(OldLine(f"i{step}"))
                order.lines[0].price = step
            expected.lines.append(Line(f"i{step}"))
            expected.lines[0].price = step
        elif action == "edit":
            with orders.edit("o") as order:
                change(order.lines, Random(how), f"i{step}")
        elif action == "save":
            orders.save("o", deepcopy(expected), base=orders["o"])
        elif action == "put":
            orders["o"] = deepcopy(expected)
        elif action == "revert":
            order = orders["o"]
            change(order.lines, Random(how), f"i{step}")
            orders.revert(orders.save("o", order, base=orders["o"]))
        elif action == "old revert":
            old_orders = doc.table("orders", OldOrder)
            kept = [line for line in old_orders["o"].lines if rng.random() < 0.5]
            old_orders.revert(old_orders.save("o", OldOrder(kept), base=old_orders["o"]))
        elif action == "trash":
            del doc.table("orders", Order, trash=True)["o"]
            orders.undelete("o")
        elif action == "delete":
            exports.append((doc.export(), deepcopy(expected)))
            del doc.table("orders", Order, trash=False)["o"]
            doc.restore(exports[-1][0])
        elif action == "copy":
            exports.append((doc.export(), deepcopy(expected)))
            docs = [Document(f"c{step}"), Document(f"d{step}")]
            docs[0].restore(exports[-1][0])
        elif exports:
            export, earlier = rng.choice(exports)
            doc.restore(export)
            expected = deepcopy(earlier)
        sync(*docs)
        for doc in docs:
            assert asdict(doc.table("orders", Order)["o"]) == asdict(expected), (step, action)


def test_concurrent_first_edits_count_the_default_once():
    docs = replicas()
    for doc, word in zip(docs, "xy", strict=True):
        with doc.table("orders", Order).edit("o") as order:
            line = order.lines[0]
            line.tags.append(word)
            line.sizes.add(word)
            line.extras[word] = 2
            line.count += 1
            line.note = f"x {line.note}" if word == "x" else f"{line.note} y"
            line.stock.left += 1
            line.spare.left -= 1
    sync(*docs)
    for doc in docs:
        line, untouched = doc.table("orders", Order)["o"].lines
        line.tags.sort()
        extras = {"bag": 1, "x": 2, "y": 2}
        stocks = Stock(left=5), Stock("low", 5, [1])
        assert line == Line("tea", 0, ["new", "x", "y"], {"m", "x", "y"}, extras, 7, "x todo y", *stocks)
        assert untouched == Line("jam")


def test_a_default_that_one_replica_empties_does_not_return_with_the_first_edit_of_another():
    one, other = replicas()
    one.table("orders", Order)["o"] = Order([Line("tea", tags=[], sizes=set(), count=0), Line("jam")])
    other.table("orders", Order)["o"] = Order([Line("tea", tags=["new", "x"], sizes={"m", "x"}, count=6), Line("jam")])
    sync(one, other)
    for doc in (one, other):
        assert doc.table("orders", Order)["o"].lines[0] == Line("tea", tags=["x"], sizes={"x"}, count=1)


@dataclass
class OldCart:
    lines: list[OldLine]


@dataclass
class PricedLine(OldLine):
    fees: dict[str, int] = field(default_factory=lambda: {"a": 1, "b": 2, "c": 3})


@dataclass
class Cart:
    lines: list[PricedLine]
    fees: dict[str, int] = field(default_factory=lambda: {"a": 1, "b": 2, "c": 3})


@pytest.mark.parametrize("seed", range(30))
@pytest.mark.parametrize("owner", [lambda cart: cart, lambda cart: cart.lines[0]], ids=["record", "item"])
def test_concurrent_first_edits_of_an_added_dict_all_count(owner, seed):
    rng = Random(seed)
    docs = [Document(name) for name in "xyz"]
    docs[0].table("carts", OldCart)["c"] = OldCart([OldLine("tea")])
    sync(*docs)
    expected = {"a": 1, "b": 2, "c": 3}
    for doc, key in zip(docs, rng.sample("abcd", 3), strict=True):
        for value in rng.choices([None, None, 7, 8], k=rng.randint(1, 3)):
            with doc.table("carts", Cart).edit("c") as cart:
                for fees in (owner(cart).fees, expected):
                    if value is None:
                        fees.pop(key, None)
                    else:
                        fees[key] = value
    sync(*rng.sample(docs, 3))
    for doc in docs:
        assert owner(doc.table("carts", Cart)["c"]).fees == expected


def test_a_removal_wins_over_a_concurrent_first_edit():
    one, other = replicas()
    for doc in (one, other):
        with doc.table("orders", Order).edit("o") as order:
            order.lines[0] = Line("tea", **FILLED) if doc is other else order.lines[0]
            order.lines[1].count += 1
            order.lines[1].tags.append("x")
    with one.table("orders", Order).edit("o") as order:
        del order.lines[1]
    sync(one, other)
    for doc in (one, other):
        assert doc.table("orders", Order)["o"] == Order([Line("tea", **FILLED)])


@dataclass
class OldShop:
    by_name: dict[str, OldOrder]
    offer: OldLine | None


@dataclass
class Shop:
    by_name: dict[str, Order]
    offer: Line | None


@pytest.mark.parametrize("values", [FILLED, EMPTIED], ids=["filled", "emptied"])
@pytest.mark.parametrize(
    "remove",
    [
        lambda shop: shop.by_name["ann"].lines.clear(),
        lambda shop: shop.by_name.clear(),
        lambda shop: setattr(shop, "offer", None),
    ],
    ids=["items", "entry", "optional"],
)
def test_a_revert_by_the_old_model_keeps_the_fields_that_it_does_not_know(remove, values):
    doc = Document("a")
    shops, old_shops = doc.table("shops", Shop), doc.table("shops", OldShop)
    expected = Shop({"ann": Order([Line("tea", **deepcopy(values))])}, Line("pie", **deepcopy(values)))
    shops["s"] = expected
    with old_shops.edit("s") as shop:
        shop.by_name["ann"].lines.append(OldLine("jam"))
    expected.by_name["ann"].lines.append(Line("jam"))
    shop = old_shops["s"]
    remove(shop)
    old_shops.revert(old_shops.save("s", shop, base=old_shops["s"]))
    assert shops["s"] == expected
    with shops.edit("s") as shop:
        for line in (shop.offer, *shop.by_name["ann"].lines, expected.offer, *expected.by_name["ann"].lines):
            line.count += 1
            line.note += "!"
            line.tags.append("x")
    assert shops["s"] == expected


def test_an_item_that_was_put_back_before_the_model_grew_shows_its_defaults():
    doc, _ = replicas()
    orders = doc.table("orders", OldOrder)
    orders.revert(orders.save("o", OldOrder([]), base=orders["o"]))
    assert doc.table("orders", Order)["o"] == Order([Line("tea"), Line("jam")])


@pytest.mark.parametrize("written_by", ["defaults", "fill"])
def test_concurrent_first_edits_of_a_list_that_is_one_value_keep_its_defaults(written_by):
    docs = replicas(written_by)
    for doc in docs:
        with doc.table("orders", Order).edit("o") as order:
            order.lines.append(Line(doc.actor, tags=[]))
    sync(*docs)
    for doc in docs:
        lines = sorted(doc.table("orders", Order)["o"].lines, key=lambda line: line.id)
        assert lines == [Line("a", tags=[]), Line("b", tags=[]), Line("jam"), Line("tea")]


def edit_first_line(order, name, how, word):
    """One of the edits of a field, whose results add up in any order. Each ``word`` is used once."""
    line = order.lines[0]
    match name, how:
        case "price", _:
            order.lines[1].price = 9
        case "tags", "add":
            line.tags.append(word)
        case "tags", "remove":
            line.tags = [tag for tag in line.tags if tag != "new"]
        case "sizes", "add":
            line.sizes.add(word)
        case "sizes", "remove":
            line.sizes.discard("m")
        case "extras", "add":
            line.extras[word] = 2
        case "extras", "remove":
            line.extras.pop("bag", None)
        case "note", "add":
            line.note += f" {word}"
        case "note", "remove":
            line.note = line.note.replace("todo", "")
        case "count", _:
            line.count += 1 if how == "add" else -5
        case "stock", "add":
            line.stock.bins.append(ord(word))
            line.stock.shelf = "mid"
        case "stock", "remove":
            line.stock.left -= 3
        case "spare", "add":
            line.spare.bins.append(ord(word))
        case "spare", "remove":
            line.spare.bins = [number for number in line.spare.bins if number != 1]


def unordered(order):
    for line in order.lines:
        line.note = " ".join(sorted(line.note.split()))
        for items in (line.tags, line.stock.bins, line.spare.bins):
            items.sort()
    return asdict(order)


@pytest.mark.parametrize("seed", [*range(30), 59])  # in 59, a key is deleted before its weak write arrives
@pytest.mark.parametrize("model", [OldOrder, Order])
def test_concurrent_first_edits_of_the_items_of_a_default_all_count(model, seed):
    rng = Random(seed)
    docs = [Document(name, lambda: 1_800_000_000_000) for name in rng.sample("abc", rng.randint(2, 3))]
    expected = Order([Line("tea"), Line("jam")])
    default = deepcopy(expected) if model is Order else OldOrder([OldLine("tea"), OldLine("jam")])
    docs[0].table("orders", model).defaults({"o": default})
    sync(*docs)
    names = ["price", *rng.sample(sorted(EMPTIED), 2)]
    words = iter("ABCDEFGHIJKLMNOPQR")
    for _ in range(2):  # the second time, the list is expanded, but maybe not the field
        for doc in docs:
            for _ in range(rng.randint(1, 3)):
                edit = rng.choice(names), rng.choice(["add", "remove"]), next(words)
                with doc.table("orders", Order).edit("o") as order:
                    edit_first_line(order, *edit)
                edit_first_line(expected, *edit)
        models.sync(*rng.sample(docs, len(docs)), by_snapshot=rng.random() < 0.5)
        for doc in docs:
            assert unordered(doc.table("orders", Order)["o"]) == unordered(deepcopy(expected))


def test_an_item_of_a_plain_map_shows_what_it_lacks_as_empty():
    doc = Document("a")
    doc.map("orders")["o"] = {"lines": [{"id": "tea"}]}
    orders = doc.table("orders", Order)
    before = orders["o"].lines[0]
    with orders.edit("o") as order:
        order.lines.append(Line("jam"))
    assert before.tags == []
    assert orders["o"].lines == [before, Line("jam")]


@dataclass
class Draft:
    lines: list[dict[str, int]]


@dataclass
class DraftedOrder(Order):
    draft: Draft


def test_a_list_of_dicts_is_not_taken_for_the_items_with_the_same_key():
    orders = Document("a").table("orders", DraftedOrder)
    order = DraftedOrder([Line("tea")], Draft([{"tea": 1}]))
    orders.defaults({"o": order})
    assert orders["o"] == order


def test_an_item_without_a_mark_shows_what_it_lacks_as_empty():
    doc = Document("a")
    doc.table("orders", Order)["o"] = Order([Line("tea", **EMPTIED)])
    export = doc.export()
    marks = export[export.index(', "items"') : export.index("}", export.index(', "items"'))]
    copy = Document("b")
    copy.restore(export.replace(marks, ""))  # as 0.8 has exported it
    with copy.table("orders", Order).edit("o") as order:
        order.lines[0].count += 1
    assert copy.table("orders", Order)["o"] == Order([Line("tea", **EMPTIED | {"count": 1})])


def test_the_marks_of_a_queue_do_not_grow():
    doc, _ = replicas()
    for number in range(20):
        with doc.table("orders", OldOrder).edit("o") as order:
            order.lines.append(OldLine(f"i{number}"))
        with doc.table("orders", Order).edit("o") as order:
            order.lines[-1].count += 1
            del order.lines[0]
    marks = inside.root(doc).children["$gossamer/orders"].value(doc.actors)["parts"]["o"]["items"]
    assert len(marks) == 4  # for each of two items, that of its insertion and its own
