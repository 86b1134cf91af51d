"""A ``frozendict`` and the extra items of a ``TypedDict`` arrive whole, by every way that a value can take.

The oracle is the value that was sent.
"""

from dataclasses import dataclass
from datetime import date
from http import HTTPMethod
from typing import TYPE_CHECKING, Annotated, Never, NotRequired, ReadOnly, TypedDict

import jsonschema
import pydantic
import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st

from gossamer import Agent, Client, Counter, InvalidValue, Message, Request, TaskContext
from gossamer.crdt import Document
from gossamer.crdt.core.dicts import FROZEN_DICT
from gossamer.crdt.tables.model import known_fields, model_of
from gossamer.crdt.typed.conversion import Mismatch
from gossamer.crdt.typed.converter import converter_of
from gossamer.crdt.typed.hints import type_name
from gossamer.crdt.typed.plain import plain
from gossamer.crdt.typed.round_trip import check_objects
from gossamer.mesh.extensions.agents.digests import digest
from gossamer.mesh.extensions.agents.parameters import Parameters
from gossamer.mesh.extensions.tasks.journal.values import ValueUnfit, encode_result
from gossamer.sim import World, converged

if TYPE_CHECKING:
    from collections.abc import Sized
    from datetime import date as Day

if FROZEN_DICT is dict:
    pytest.skip("the stages for Windows and for fuzzing lack these types", allow_module_level=True)


@dataclass(frozen=True)
class Part:
    name: str
    made: date


class Model(pydantic.BaseModel):
    count: int


class Labels(TypedDict, extra_items=str):
    app: str


class MoreLabels(Labels):
    team: NotRequired[str]


class Bag[T](TypedDict, extra_items=ReadOnly[T]):
    size: int


class Parts(Bag[Part]):
    pass


class Tree(TypedDict, extra_items="Tree"):
    size: int


class Closed(TypedDict, extra_items=Never):
    app: str


@dataclass
class Box[T: Sized]:
    content: T


SECRET = "the-secret-of-these-tests-0123456789"
KEYS = st.text("abé ", min_size=1, max_size=3)
SMALL = st.integers(-9, 9)
PARTS = st.builds(Part, KEYS, st.dates())


def frozen(keys, values):
    return st.dictionaries(keys, values, max_size=3).map(frozendict)


def with_extra(declared, values):
    return st.dictionaries(KEYS, values, max_size=3).map(lambda extra: declared | extra)


VALUES = {
    frozendict[str, int]: frozen(KEYS, SMALL),
    frozendict[int, Part]: frozen(SMALL, PARTS),
    frozendict[str, Model]: frozen(KEYS, st.builds(Model, count=SMALL)),
    list[frozendict[str, frozendict[str, int]]]: st.lists(frozen(KEYS, frozen(KEYS, SMALL)), max_size=2),
    frozenset[frozendict[str, int]]: st.frozensets(frozen(KEYS, SMALL), max_size=2),
    Labels: with_extra({"app": "shop"}, KEYS),
    MoreLabels: with_extra({"app": "shop", "team": "sales"}, KEYS),
    Bag[date]: with_extra({"size": 1}, st.dates()),
    Bag[dict[int, str]]: with_extra({"size": 1}, st.dictionaries(SMALL, KEYS, max_size=2)),
    Parts: with_extra({"size": 1}, PARTS),
    Tree: with_extra({"size": 1}, with_extra({"size": 2}, st.just({"size": 3}))),
    list[Labels] | None: st.lists(with_extra({"app": "shop"}, KEYS), max_size=2),
    Box[str]: st.builds(Box, KEYS),
    Box: st.builds(Box, KEYS),
}


def by_every_way(world, wanted, value):
    """Return what has arrived by each way from one node to another."""
    sender, receiver = world.spawn(2, secret=SECRET)
    (outside,) = world.spawn(program=lambda name, env, data: Client(receiver.node.addresses, secret=SECRET, env=env))
    arrived = {}
    agent = Agent("echo")

    @agent.capability("echo")
    async def echo(value: wanted, other: int = 0) -> wanted:
        arrived["argument of a call"] = value
        return value

    def identity(value: wanted) -> wanted:
        return value

    @agent.task("job")
    async def job(ctx: TaskContext, value: wanted, other: int = 0) -> wanted:
        arrived["argument of a task"] = value
        arrived["step"] = await ctx.step("identity", identity, value)
        arrived["answer"] = await ctx.ask("Which?", returns=wanted)
        return value

    async def on_request(request: Request[wanted]):
        arrived["request"] = request.body
        return request.body

    async def on_message(message: Message[wanted]):
        arrived["message"] = message.body

    @dataclass
    class Record:
        field: wanted

    async def prepare():
        receiver.node.add(agent)
        receiver.node.on("echo")(on_request)
        receiver.node.on_message(on_message)

    async def send():
        node = sender.node
        node.table("records", Record)["one"] = Record(value)
        arrived["result of a call"] = await node.call("echo", {"value": value}, returns=wanted)
        arrived["response"] = await node.request(receiver.name, "echo", value, returns=wanted)
        await node.send(receiver.name, value)
        task = await node.submit("job", {"value": value}, returns=wanted)
        async for _ in task.events():
            if task.question:
                break
        await task.answer(value)
        arrived["result of a task"] = await task
        async with node.subscribe("news", returns=wanted) as news:
            await node.publish("news", value)
            arrived["topic"] = (await anext(news)).body
        store = node.store("things")
        await store.put("one", value)
        arrived["store"] = await store.get("one", returns=wanted)

    async def use_client():
        records = outside.node.table("records", Record)
        await records.put("two", await records.get("one"))
        arrived["table of a client"] = (await records.get("two")).field

    world.run_in(receiver, prepare())
    world.run_for(2)
    world.run_in(sender, send())
    world.run_for(2)
    world.run_in(outside, use_client())
    arrived["table"] = receiver.node.table("records", Record)["one"].field
    return arrived


@pytest.mark.parametrize("wanted", VALUES, ids=type_name)
@settings(max_examples=3, phases=[Phase.generate])
@given(data=st.data())
def test_a_value_arrives_whole_by_every_way(wanted, data):
    value = data.draw(VALUES[wanted].filter(bool))
    with World(seed=0) as world:
        arrived = by_every_way(world, wanted, value)
    assert len(arrived) == 13
    assert {way: (type(got), got) for way, got in arrived.items()} == dict.fromkeys(arrived, (type(value), value))


@pytest.mark.parametrize(
    ("wanted", "value"),
    [(Labels, {"app": "shop", "team": 1}), (MoreLabels, {"app": "shop", "tier": 1}), (Parts, {"size": 1, "a": {}})],
)
def test_an_extra_item_of_another_type_is_refused_by_the_converter_and_the_schema(wanted, value):
    with pytest.raises(Mismatch, match=rf"\$\.{[*value][-1]}"):
        converter_of(wanted).convert(value)
    assert not jsonschema.Draft202012Validator(converter_of(wanted).schema()).is_valid(value)


def test_never_allows_no_extra_items():
    assert converter_of(Closed).convert({"app": "shop", "team": "sales"}) == {"app": "shop"}


def test_concurrent_edits_of_different_keys_in_a_record_both_stay(world):
    @dataclass
    class Service:
        labels: Labels
        limits: frozendict[str, int]

    hosts = world.spawn(2)
    tables = [host.node.table("services", Service) for host in hosts]
    tables[0]["shop"] = Service({"app": "shop"}, frozendict())
    world.run_until(converged)
    with world.partition(hosts[:1], hosts[1:]):
        for key, table in zip("ab", tables, strict=True):
            with table.edit("shop") as service:
                service.labels[key] = key
                service.limits |= {key: 1}
        world.run_for(1)
    world.run_until(converged)
    assert tables[0]["shop"] == Service({"app": "shop", "a": "a", "b": "b"}, frozendict(a=1, b=1))


@pytest.mark.parametrize("items", [[{"a": 0}], [{"name": "web"}, {"name": "db"}], [{"a": 0}, {"a": 0, "c": 2}]])
def test_concurrent_edits_of_a_frozendict_in_a_list_merge_as_those_of_a_dict(items, world):
    @dataclass
    class Service:
        plain: list[dict[str, int | str]]
        frozen: list[frozendict[str, int | str]]

    hosts = world.spawn(2)
    tables = [host.node.table("services", Service) for host in hosts]
    tables[0]["shop"] = Service(items, [*map(frozendict, items)])
    world.run_until(converged)
    with world.partition(hosts[:1], hosts[1:]):
        for key, table in zip("ab", tables, strict=True):
            with table.edit("shop") as service:
                service.plain[0] |= {key: 1}
                service.frozen[0] |= {key: 1}
        world.run_for(1)
    world.run_until(converged)
    merged = tables[0]["shop"]
    assert merged.frozen == merged.plain == [items[0] | {"a": 1, "b": 1}, *items[1:]]


PLAIN = st.recursive(SMALL | KEYS, lambda inner: st.lists(inner, max_size=3) | st.dictionaries(KEYS, inner, max_size=3))


def deeply_frozen(value):
    if isinstance(value, dict):
        return frozendict({key: deeply_frozen(entry) for key, entry in value.items()})
    return [*map(deeply_frozen, value)] if isinstance(value, list) else value


@given(value=st.dictionaries(KEYS, PLAIN, max_size=3))
def test_a_document_stores_a_frozendict_as_it_stores_a_dict(value):
    def written(value):
        doc = Document.from_value(frozendict(start=value), actor="ann", clock_ms=lambda: 0)
        doc.defaults({"default": value})
        doc.map("map")["key"] = value
        doc.map("map").update(value)
        doc.list("list").append(value)
        doc.set("set").add(value)
        doc.register("register").set(value)
        assert value in doc.set("set") and value in doc.list("list")
        return doc.snapshot(), doc.map("map") | value

    assert written(deeply_frozen(value)) == written(value)


class Stock(TypedDict, extra_items=Annotated[int, Counter]):
    pass


class Tags(TypedDict, extra_items=set[str]):
    owner: str


def test_extra_items_merge_by_their_type_and_are_in_sql(world):
    @dataclass
    class Shelf:
        stock: Stock
        tags: Tags

    hosts = world.spawn(2)
    tables = [host.node.table("shelves", Shelf) for host in hosts]
    tables[0]["one"] = Shelf({"tea": 0}, {"owner": "ann", "tea": {"x"}})
    world.run_until(converged)
    with world.partition(hosts[:1], hosts[1:]):
        for tag, table in zip("ab", tables, strict=True):
            with table.edit("one") as shelf:
                shelf.stock["tea"] += 1
                shelf.tags["tea"].add(tag)
        world.run_for(1)
    world.run_until(converged)
    assert tables[0]["one"] == Shelf({"tea": 2}, {"owner": "ann", "tea": {"x", "a", "b"}})
    stored = hosts[0].node.space().value["shelves"]["one"]
    assert known_fields(model_of(Shelf).shape, stored) == stored  # what a reader without the class shows


def test_the_only_parameter_may_be_named_if_it_has_only_extra_items():
    class Options(TypedDict, extra_items=int):
        pass

    def run(options: Options): ...

    for arguments in {"options": {"size": 1}}, {"size": 1}:
        assert Parameters(run).read(arguments, None) == {"options": {"size": 1}}


@pytest.mark.parametrize("day", [date(2027, 1, 2), Part("a", date.min), [HTTPMethod.GET]])
def test_a_stored_value_is_refused_if_it_would_lose_a_class_for_lack_of_a_type(day):
    @dataclass
    class Visit:
        day: Day
        guests: Sized

    visit = Visit(day, ["ann"])
    with pytest.raises(ValueUnfit, match="'Day' is not defined"):
        encode_result(visit, Visit)
    with pytest.raises(Mismatch, match="'Day' is not defined"):
        check_objects([visit])
    assert "'Day' is not defined" in encode_result(visit, Visit, has_had_effect=True).complaint
    assert not encode_result(Visit(None, ["ann"]), Visit).complaint


def test_what_a_dict_must_not_have_is_refused_in_a_frozendict():
    with pytest.raises(InvalidValue, match="keys must be str"):
        Document("ann").map("map")["key"] = frozendict({1: 2})
    with pytest.raises(TypeError, match="would become one key"):
        plain(frozendict({date(2027, 1, 1): 1, "2027-01-01": 2}))


def test_the_digest_of_a_frozendict_does_not_depend_on_the_order_of_a_set_in_it():
    assert digest(frozendict(tags={1, 9, 17})) == digest(frozendict(tags={17, 9, 1})) == digest({"tags": {1, 9, 17}})


def test_a_field_whose_type_only_checkers_import_is_refused_with_that_cause(world):
    @dataclass
    class Order:
        lines: Sized

    def take(order: Order): ...
    def handle(request: Request[Order]): ...

    with pytest.raises(TypeError, match=r"'Sized' is not defined.*TYPE_CHECKING"):
        Agent("shop").capability("take")(take)
    with pytest.raises(TypeError, match=r"'Sized' is not defined.*TYPE_CHECKING"):
        world.spawn()[0].node.on("take")(handle)
