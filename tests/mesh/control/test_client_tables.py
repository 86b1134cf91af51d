"""A client's table means what a node's table does, although its member does not have the model."""

import asyncio
import dataclasses
import gc
from copy import deepcopy
from datetime import datetime, timedelta, timezone
from decimal import Decimal
from operator import methodcaller
from pathlib import PurePosixPath
from random import Random
from typing import Annotated, Literal

import msgspec
import pytest

from gossamer import AnswerLost, Client, Counter, InvalidValue, Node, SpaceNotReady, TypeClash
from gossamer.crdt import Document
from gossamer.crdt.tables.columns import UNFIT, stored_columns
from gossamer.crdt.tables.model import model_of
from gossamer.crdt.tables.outline import outline_of
from gossamer.crdt.tables.outlined_model import outlined_model
from gossamer.mesh.control.session import Channel
from gossamer.sim import World
from tests import inside
from tests.crdt.models import FIELDS, LIBRARIES, model_with
from tests.crdt.queries import VALUES, Query, Sale, some_fields
from tests.crdt.test_table_forms import Stay
from tests.mesh.control.test_client import connect
from tests.mesh.extensions.tasks.support import start

SEEDS = [*range(4), *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(4, 200))]


@dataclasses.dataclass
class Product:
    title: str
    stock: Annotated[int, Counter] = 0
    size: Literal["small", "large"] = "small"


class Shop:
    """Members, and a client of the first one."""

    def __init__(self, world, members=1):
        self.world = world
        self.members = start(world, members, lambda agent: None)
        self.host = connect(world, self.members[0])
        self.products = self.host.node.table("products", Product)

    def run(self, work):
        return self.world.run_in(self.host, work)


def checked_sale():
    @dataclasses.dataclass
    class CheckedSale(Sale):
        def __post_init__(self):
            if self.units == 2:
                raise ValueError("pairs are not sold")

    return CheckedSale


def pydantic_sale():
    pydantic = pytest.importorskip("pydantic")
    fields = {field.name: (field.type, ...) for field in dataclasses.fields(Sale)}
    fields["units"] = (Annotated[int, Counter], pydantic.Field(ge=0))
    fields["paid"] = (Literal["cash", "card"], "cash")
    return pydantic.create_model("Sale", **fields)


def sale_with_a_factory():
    @dataclasses.dataclass
    class LateSale(Sale):
        paid: Literal["cash", "card"] = dataclasses.field(default_factory=lambda: "card")

    return LateSale


def sale_with_a_computed_default():
    @dataclasses.dataclass
    class MigratedSale(Sale):
        paid: Literal["cash", "card"] | None = None

        def __post_init__(self):
            self.paid = self.paid or ("card" if self.units else "cash")

    return MigratedSale


@pytest.mark.parametrize("seed", [*SEEDS, 204])
def test_queries_equal_those_in_plain_python_also_beside_records_that_do_not_fit(seed):
    rng = Random(seed)
    model = [lambda: Sale, checked_sale, pydantic_sale, sale_with_a_factory, sale_with_a_computed_default][seed % 5]()
    with World(seed=seed) as world:
        shop = Shop(world)
        node = shop.members[0].node
        indexed = rng.sample(list(VALUES), rng.choice([0, 3, 11]))
        remote = shop.host.node.table("sales", model, index=indexed, strict=False)
        ids = [str(number) for number in range(30)]
        for _ in range(4):
            for id in rng.sample(ids, 12):
                node.table("sales", Sale)[id] = Sale(**some_fields(rng))
                stored = node.map("sales").map(id)
                match rng.choice(["fits"] * 5 + ["unknown", "lacking", "text"]):
                    case "unknown":
                        stored["paid"] = "voucher"
                    case "lacking":
                        del stored["paid"]
                    case "text":
                        stored["weight"] = "2.0"  # which pydantic accepts
            local = node.table("sales", model, strict=False)
            records = {id: local[id] for id in ids if id in local and id not in local.invalid()}
            assert shop.run(remote.invalid()) == local.invalid()
            for _ in range(15):
                query = Query.drawn(rng)
                answer = query.answered(remote, shop.run)
                assert answer[0] == query.expected(records)[0], query
                assert answer == query.answered(local), query  # the count and the sum include invalid records


def written_alike(shop, local, remote, write):
    """Return the change that both tables make, or None if both refuse the write for a conflict in a list."""
    try:
        change = write(local)
    except InvalidValue as refusal:
        assert "another write has changed this list" in str(refusal)
    else:
        same = shop.run(write(remote))
        assert (same.old, same.new, same.member) == (change.old, change.new, shop.members[0].name)
        return change
    with pytest.raises(InvalidValue, match="another write has changed this list"):
        shop.run(write(remote))
    return None


@pytest.mark.parametrize("seed", SEEDS)
def test_writes_equal_those_of_a_table_that_has_the_model(seed):
    rng = Random(seed)
    names = tuple(rng.sample(list(FIELDS), 5))
    library = rng.choice(LIBRARIES)
    models = [model_with(library, names[:3]), model_with(library, names)]
    with World(seed=seed) as world:
        shop = Shop(world)
        twin = Document("twin")
        for holder in (twin, shop.members[0].node):
            holder.table("t", models[0]).defaults({"default": models[0]()})
        shown = {}
        changes = []
        for number in range(1, 30):
            model = rng.choice(models)
            local = twin.table("t", model)
            remote = shop.host.node.table("t", model)
            id = rng.choice(["default", "x"])
            base = shown.get((model, id)) or model()
            new = deepcopy(base)
            for name in rng.sample(names[:3] if model is models[0] else names, 2):
                setattr(new, name, rng.choice(FIELDS[name].edits)(getattr(base, name), number))
            match rng.choice(["put", "save", "save", "revert", "revert", "delete"]) if id in local else "put":
                case "put":
                    local[id] = new
                    shop.run(remote.put(id, new))
                case "save":
                    if change := written_alike(shop, local, remote, methodcaller("save", id, new, base=base)):
                        changes.append((local, remote, change))
                case "revert" if changes and changes[-1][2].id in local:
                    local, remote, change = changes.pop()
                    written_alike(shop, local, remote, methodcaller("revert", change))
                case "delete":
                    del local[id]
                    shop.run(remote.delete(id))
            assert shop.run(remote.get(id)) == local.get(id)
            assert shop.members[0].node.table("t", models[1]) == twin.table("t", models[1])
            if rng.random() < 0.6:
                shown[model, id] = twin.table("t", model).get(id)


@pytest.mark.parametrize("seed", SEEDS)
def test_a_column_reads_many_records_as_it_reads_each(seed):
    rng = Random(seed)
    fields = [
        ("at", datetime | None),
        ("price", Decimal),
        ("size", Literal["s", "m"]),
        ("units", Annotated[int, msgspec.Meta(ge=0)]),
        ("weight", float, 1.5),
    ]
    has_code = {"__post_init__": lambda self: None} if seed % 2 else {}
    model = outlined_model(outline_of(model_of(msgspec.defstruct("Row", fields, namespace=has_code))).encode())
    fitting = {"at": "2027-01-04T10:00:00Z", "price": "2.50", "size": "s", "units": 1, "weight": 2.0}
    outcomes = set()
    for _ in range(300):
        plain = fitting | {rng.choice([*fitting, "other"]): rng.choice([None, True, -1, 2, 0.5, "m", "1", b"1", [1]])}
        plain.pop(rng.choice([*fitting, *"abcdef"]), None)
        for column in stored_columns(model).values():
            try:
                expected = column.cell(column.value(plain)), False
            except InvalidValue:
                expected = None, True
            cells, marks = column.cells([fitting, plain])
            assert repr((cells[1], marks.get(1) == UNFIT)) == repr(expected), plain
            outcomes.add(expected[1])
    assert outcomes == {True, False}


def test_a_query_fetches_only_the_records_that_lack_one_of_its_fields(world):
    @dataclasses.dataclass
    class Noted(Product):
        note: str = ""

        def __post_init__(self):
            fetched.append(self)
            self.note = self.note or self.title

    fetched = []
    shop = Shop(world)
    shop.run(shop.products.update({str(number): Product(f"p{number}", number) for number in range(20)}))
    noted = shop.host.node.table("products", Noted, index="note", strict=False)

    def select(*where, **options):
        fetched.clear()
        return [*shop.run(noted.select(*where, **options))], len(fetched)

    assert select({"stock": 7}) == (["7"], 21)  # the class has code, so it checks each record once
    assert select({"stock": 7}) == (["7"], 1)
    assert select({"note": "p7"}) == (["7"], 20)
    assert select(order="-note", limit=2) == (["9", "8"], 20)
    assert shop.run(noted.fill("note", lambda product: product.note)) == 20
    assert select({"note": "p7"}) == (["7"], 21)  # and again after each change
    assert select({"note": "p7"}) == (["7"], 1)
    assert select(order="-note", limit=2) == (["9", "8"], 2)


def test_a_write_that_the_model_would_not_show_is_refused(world):
    pydantic = pytest.importorskip("pydantic")

    class Weighed(pydantic.BaseModel):
        grams: int

        @pydantic.model_validator(mode="before")
        @classmethod
        def upgrade(cls, stored):
            return {"grams": round(stored["kg"] * 1000)} if "kg" in stored else stored

    shop = Shop(world)
    client = shop.host.node
    old = dataclasses.make_dataclass("Old", [("kg", float)])
    shop.run(client.table("parcels", old).update({"x": old(2.0), "y": old(2.0)}))
    parcels = client.table("parcels", Weighed)
    shown, new = Weighed(grams=2000), Weighed(grams=2350)

    async def in_batch():
        async with client.batch() as batch:
            batch.put(parcels, "x", new)

    for write in (
        parcels.save("x", new, base=shown),
        parcels.put("x", new),
        parcels.update({"x": new, "z": new}),
        in_batch(),
    ):
        with pytest.raises(InvalidValue, match="would not show"):
            shop.run(write)
        assert shop.run(parcels.select()) == {"x": shown, "y": shown}
    shop.run(parcels.update({"x": shown, "z": new}))
    assert shop.run(parcels.select()) == {"x": shown, "y": shown, "z": new}


def test_a_fill_stores_what_is_missing_and_loses_to_a_concurrent_correction(world, monkeypatch):
    @dataclasses.dataclass
    class Labelled(Product):
        label: str = ""

    monkeypatch.setattr("gossamer.mesh.control.client.table.READ_TOGETHER", 2)
    shop = Shop(world, 2)
    first, second = shop.members
    labelled = shop.host.node.table("products", Labelled, strict=False)
    shop.run(shop.products.update({id: Product(id) for id in "abcde"}))
    shop.run(labelled.put("f", Labelled("f", label="own")))
    first.node.map("products").map("e")["size"] = "huge"
    world.run_for(2.0)
    with pytest.raises(InvalidValue, match=r"d\.label"):
        shop.run(labelled.fill("label", lambda product: 7 if product.title == "d" else "early"))
    with world.partition([first], [second]):
        second.node.table("products", Labelled)["a"] = Labelled("a", label="corrected")
        world.run_for(1.0)
        assert [shop.run(labelled.fill("label", lambda product: product.title.upper())) for _ in range(2)] == [4, 0]
    world.run_for(20.0)
    assert [product.label for product in shop.run(labelled.select()).values()] == ["corrected", "B", "C", "D", "own"]


def test_an_expiry_takes_an_id_or_a_time(world, monkeypatch):
    monkeypatch.setattr("gossamer.mesh.control.requests.table_requests.EXPIRED_IN_ONE_TURN", 2)
    shop = Shop(world)
    products = shop.products
    ids = []
    for _ in range(7):
        ids.append(shop.run(products.add(Product("tea"))))
        world.run_for(1.0)
    moment = shop.run(products.changed(ids[5]))["title"].time - timedelta(seconds=0.5)
    assert shop.run(products.expire(before=ids[2])) == 2
    assert shop.run(products.expire(before=moment.astimezone(timezone(timedelta(hours=-7))))) == 3
    with pytest.raises(InvalidValue, match="time zone"):
        shop.run(products.expire(before=moment.replace(tzinfo=None)))
    assert [*shop.run(products.select())] == ids[5:]


def test_only_a_model_without_code_of_its_own_is_left_to_the_member():
    pydantic = pytest.importorskip("pydantic")

    class Limited(pydantic.BaseModel):
        cents: int = pydantic.Field(gt=0, description="the price")
        notes: list[str] = pydantic.Field(default_factory=list)

    class Validated(Limited):
        _check = pydantic.field_validator("cents")(lambda cents: cents)

    class Stripped(Limited, str_strip_whitespace=True): ...

    def with_field(annotation):
        return msgspec.defstruct("Record", [("value", annotation)])

    complete = [
        Sale,
        Product,
        Limited,
        with_field(Annotated[int, msgspec.Meta(ge=0)]),
        with_field(list[Product] | None),
    ]
    others = [Annotated[str, msgspec.Meta(pattern="a")], PurePosixPath, int | str, list[checked_sale()], dict[int, int]]
    incomplete = [checked_sale(), Validated, Stripped, *map(with_field, others)]
    assert [model for model in complete + incomplete if outline_of(model_of(model)).is_complete] == complete


def test_a_member_compares_the_dates_of_pydantic():
    pydantic = pytest.importorskip("pydantic")
    model = pydantic.create_model("Stay", at=(pydantic.AwareDatetime, ...), day=(pydantic.PastDate, ...))
    assert [field.type.kind for field in outline_of(model_of(model)).type.fields] == ["datetime", "date"]


def test_errors_are_those_of_a_table(world):
    shop = Shop(world)
    products = shop.products
    node = shop.members[0].node
    for call in (products.delete("x"), products.changed("x"), products.save("x", Product("a"), base=Product("b"))):
        with pytest.raises(KeyError, match="'x'"):
            shop.run(call)
    with pytest.raises(InvalidValue, match=r"x\.stock"):
        shop.run(products.put("x", Product("tea", "many")))
    with pytest.raises(InvalidValue, match="reserved"):
        shop.run(shop.host.node.table("$gossamer/products", Product).put("records", Product("tea")))
    node.counter("visits").increment()
    with pytest.raises(TypeClash):
        shop.run(shop.host.node.table("visits", Product).count())
    assert shop.run(shop.host.node.table("products", Product, space="misspelt").select()) == {}
    assert "misspelt" not in node.spaces()

    id = shop.run(products.add(Product("tea")))
    written = shop.run(products.changed(id))["stock"]
    assert written.member == shop.members[0].name and isinstance(written.time, datetime)
    node.map("products").map(id)["size"] = "huge"
    assert shop.run(products.count()) == 1
    for call in (products.get(id), products.select(), products.count({"size": "small"})):
        with pytest.raises(InvalidValue, match=f"products.{id}.size"):
            shop.run(call)


def test_a_write_that_breaks_a_validator_together_with_another_edit_is_refused(world):
    shop = Shop(world)
    stays = shop.host.node.table("stays", Stay)
    shop.run(stays.put("x", Stay(1, 9)))
    shop.run(stays.save("x", Stay(1, 4), base=Stay(1, 9)))
    with pytest.raises(InvalidValue, match="ends before"):
        shop.run(stays.save("x", Stay(5, 9), base=Stay(1, 9)))
    longer = shop.run(stays.save("x", Stay(1, 8), base=Stay(1, 4)))
    shop.run(stays.save("x", Stay(5, 8), base=Stay(1, 8)))
    with pytest.raises(InvalidValue, match="ends before"):
        shop.run(stays.revert(longer))
    assert shop.run(stays.get("x")) == Stay(5, 8)


def test_an_acknowledged_write_survives_a_crash_of_its_member(world):
    shop = Shop(world)
    for number in range(5):
        shop.run(shop.products.put(str(number), Product("tea", number)))
        shop.members[0].crash()
        shop.members[0].restart()
        world.run_for(10.0)
    assert shop.run(shop.products.sum("stock")) == 10


def test_a_write_whose_answer_is_lost_is_not_repeated(world, monkeypatch):
    shop = Shop(world, 2)
    shop.run(shop.products.put("x", Product("tea", 5)))
    with monkeypatch.context() as patch:
        patch.setattr(Channel, "end", lambda channel, *answer: channel.session.close())
        with pytest.raises(AnswerLost, match=r"Read.*table"):
            shop.run(shop.products.save("x", Product("tea", 4), base=Product("tea", 5)))
    world.run_for(10.0)
    assert shop.run(shop.products.get("x")).stock == 4


def test_another_member_does_not_answer_without_the_latest_write(world):
    shop = Shop(world, 2)
    first, second = shop.members
    shop.run(shop.products.count())
    world.partition([first], [second])
    shop.run(shop.products.put("x", Product("tea")))
    first.crash()
    with pytest.raises(SpaceNotReady, match=first.name):
        shop.run(shop.products.get("x"))
    assert shop.run(shop.products.get("x")) is None


def test_a_watch_has_the_later_writes_survives_a_timeout_and_reports_a_gap(world):
    shop = Shop(world)

    async def follow():
        changes = shop.products.watch()
        await shop.products.put("x", Product("tea"))
        created = await anext(changes)
        assert (created.old, created.new) == (None, Product("tea"))
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(anext(changes), 1.0)
        await shop.products.revert(created)
        assert (await anext(changes)).old == Product("tea")
        return changes

    changes = shop.run(follow())
    shop.members[0].crash()
    with pytest.raises(AnswerLost):
        shop.run(changes.__anext__())


@pytest.mark.parametrize("end", ["closed", "dropped", "client stopped"])
def test_a_watch_that_has_ended_is_freed_in_its_member(world, end):
    shop = Shop(world)

    async def watch_and_end():
        changes = await shop.products.watch().__aenter__()
        assert watches
        if end != "dropped":
            await (changes.aclose() if end == "closed" else shop.host.node.stop())
            assert [change async for change in changes] == []

    watches = inside.watches(shop.members[0].node)
    shop.run(watch_and_end())
    world.run_for(1.0)
    gc.collect()
    assert not watches


def test_the_blocking_form_opens_a_table_without_connecting(tmp_path):
    products = Client(data=tmp_path / "absent").blocking().table("products", Product)
    assert type(products).__name__ == "BlockingClientTable"


def test_a_blocking_watch_has_begun_when_it_is_returned():
    with Node("desk", listen="127.0.0.1:0", discovery=False) as node, Client(node.addresses) as client:
        changes = client.table("products", Product).watch()
        node.table("products", Product)["x"] = Product("tea")
        assert next(changes).new == Product("tea")
