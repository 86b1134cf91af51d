"""A field that a model adds to its list items shows its default in the existing ones."""

from dataclasses import dataclass, field, make_dataclass
from typing import Annotated

import msgspec
import pydantic
import pytest

from gossamer import Client, ControlSocket, Node
from gossamer.crdt import Counter, Text


@dataclass
class Stock:
    left: Annotated[int, Counter] = 5


@dataclass
class Notes:
    tags: list[str] = field(default_factory=list)
    color: str = "red"


def as_dataclass(kind, make):
    return make_dataclass("Line", [("name", str), ("extra", kind, field(default_factory=make))])


def as_struct(kind, make):
    return msgspec.defstruct("Line", [("name", str), ("extra", kind, msgspec.field(default_factory=make))])


def as_model(kind, make):
    return pydantic.create_model("Line", name=(str, ...), extra=(kind, make()))


def order_of(line):
    return make_dataclass("Order", [("lines", list[line])])


OldLine = make_dataclass("Line", [("name", str)])
OldOrder = order_of(OldLine)
Tagged = as_dataclass(list[str], lambda: ["new"])
TaggedOrder = order_of(Tagged)

SHOWN = [
    (list[str], list),
    (list[str], lambda: []),  # noqa: PIE807 - as users write it
    (Annotated[int, Counter], int),
    (list[str] | None, lambda: ["new"]),
    (tuple[str, ...], lambda: ("new",)),
    (int, lambda: 5),
    (Notes, Notes),
    (list[str], lambda: ["new"]),
    (set[str], lambda: {"new"}),
    (dict[str, int], lambda: {"new": 1}),
    (Annotated[int, Counter], lambda: 5),
    (Annotated[str, Text], lambda: "new"),
    (Notes, lambda: Notes(color="blue")),
    (Stock, Stock),
]


def node_in(folder):
    return Node("desk", data=folder, listen="127.0.0.1:0", discovery=False, extensions=[ControlSocket])


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with node_in(tmp_path_factory.mktemp("data")) as node:
        yield node


@pytest.fixture
def space(node, request):
    space = node.space(f"s{abs(hash(request.node.name))}")
    space.table("orders", OldOrder)["o1"] = OldOrder([OldLine("tea")])
    return space


@pytest.mark.parametrize("define", [as_dataclass, as_struct, as_model])
@pytest.mark.parametrize(("kind", "make"), SHOWN)
def test_an_existing_item_shows_the_default(space, define, kind, make):
    line = define(kind, make)
    order = pydantic.create_model("Order", lines=(list[line], ...)) if define is as_model else order_of(line)
    assert space.table("orders", order)["o1"].lines[0].extra == make()


@pytest.mark.parametrize("define", [as_dataclass, as_struct, as_model])
def test_a_client_tells_an_older_item_from_an_emptied_one(tmp_path, define):
    line = define(list[str], lambda: ["new"])
    model = pydantic.create_model("Order", lines=(list[line], ...)) if define is as_model else order_of(line)
    with node_in(tmp_path) as node:
        node.table("orders", OldOrder)["o1"] = OldOrder([OldLine("tea"), OldLine("jam"), OldLine("oil")])
    with node_in(tmp_path), Client(data=tmp_path) as client:
        orders = client.table("orders", model)
        assert [line.extra for line in orders["o1"].lines] == [["new"]] * 3
        with orders.edit("o1") as order:
            order.lines[0].extra.clear()
            order.lines[1].extra.append("hot")
        (selected,) = orders.select().values()
        assert [line.extra for line in selected.lines] == [[], ["new", "hot"], ["new"]]


def test_sql_tells_an_older_item_from_an_emptied_one(space):
    with space.table("orders", TaggedOrder).edit("o1") as order:
        order.lines.append(Tagged("jam", []))
    statement = "select json_extract(lines, '$[0].extra'), json_extract(lines, '$[1].extra') from orders"
    assert [tuple(row.values()) for row in space.sql(statement)] == [('["new"]', "[]")]


def test_a_watch_reports_that_a_default_was_emptied(space):
    orders = space.table("orders", TaggedOrder)
    watch = orders.watch()
    orders["o1"] = TaggedOrder([Tagged("tea", [])])
    (change,) = watch.take_all()
    assert (change.old.lines[0].extra, change.new.lines[0].extra) == (["new"], [])


def test_the_revert_of_a_delete_keeps_both_apart(space):
    orders = space.table("orders", TaggedOrder)
    orders["o1"] = TaggedOrder([Tagged("tea"), Tagged("jam", [])])
    older = space.table("orders", OldOrder)
    watch = older.watch()
    del older["o1"]
    (change,) = watch.take_all()
    older.revert(change)
    assert [line.extra for line in orders["o1"].lines] == [["new"], []]


def test_an_emptied_field_stays_empty_after_a_restart(tmp_path):
    with node_in(tmp_path) as node:
        node.table("orders", TaggedOrder)["o1"] = TaggedOrder([Tagged("tea", [])])
    with node_in(tmp_path) as node:
        assert node.table("orders", TaggedOrder)["o1"].lines[0].extra == []


def test_a_reader_with_fewer_fields_does_not_lock_the_app_out(tmp_path):
    with node_in(tmp_path) as node:
        node.table("orders", TaggedOrder)["o1"] = TaggedOrder([Tagged("tea", []), Tagged("jam")])
        assert len(node.table("orders", OldOrder)["o1"].lines) == 2
    with node_in(tmp_path) as node:
        assert [line.extra for line in node.table("orders", TaggedOrder)["o1"].lines] == [[], ["new"]]


def test_a_client_with_the_older_model_puts_a_removed_item_back_whole(tmp_path):
    with node_in(tmp_path) as node, Client(data=tmp_path) as client:
        orders = node.table("orders", TaggedOrder)
        orders["o1"] = TaggedOrder([Tagged("tea", ["mine"])])
        older = client.table("orders", OldOrder)
        older.revert(older.save("o1", OldOrder([]), base=older["o1"]))
        assert orders["o1"] == TaggedOrder([Tagged("tea", ["mine"])])
