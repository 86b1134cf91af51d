"""The trash on nodes and clients. ``tests/crdt/test_table_trash.py`` has the rules for merging."""

import asyncio
import json
from datetime import UTC, datetime
from random import Random

import pytest

from gossamer import Client, ControlSocket, InvalidValue, Node, RecordChange
from gossamer.sim import World, converged
from tests.crdt.test_table_trash import Issue, edit, issue
from tests.mesh.cli.test_commands import gossamer
from tests.mesh.control.test_client_tables import Product
from tests.mesh.state.test_large_tables import CONFIG, SEEDS, Sale, require_queries, some_sales, state_of

IDS = list(some_sales(range(5)))
TEA = Product("tea", 3)


def issues_of(host):
    return host.node.table("issues", Issue, trash=True)


def sales_of(host):
    return host.node.table("sales", Sale, index="till", trash=True)


def run(seed: int, is_paged: bool, deletes: bool):
    rng = Random(seed)

    def work(host) -> None:
        for id in rng.choices(IDS, k=4):
            edit(issues_of(host), id, rng)
            with sales_of(host).edit(id) as sale:
                sale.cents = rng.randrange(100)
            world.run_for(0.2)

    def maybe_kill() -> None:
        for host in hosts:
            if rng.random() < 0.2:
                world.run(host.node.space().flush())
                host.kill()
                host.restart()
        world.run_for(1.0)

    def undelete(host) -> None:
        for table in (issues_of(host), sales_of(host)):
            assert list(table.deleted()) == (IDS if deletes else [])
            assert len(table) == (0 if deletes else len(IDS))
            for id in table.deleted():
                table.undelete(id)

    with World(seed=seed) as world:
        hosts = office, tablet = world.spawn(2, config=CONFIG)
        issues_of(office).update({id: issue() for id in IDS})
        sales_of(office).update(some_sales(range(5)))
        world.run_until(converged, within=60.0)
        is_repaired_offline = rng.random() < 0.5
        with world.partition([office], [tablet]):
            work(tablet)
            work(office)
            if deletes:
                issues_of(office).clear()
                sales_of(office).clear()
            for number in range(10):  # enough for a compaction
                office.node.map("other")["key"] = rng.randbytes(200 + number)
                world.run_for(0.2)
            maybe_kill()
            work(tablet)
            if is_repaired_offline:
                undelete(office)
                work(office)
        world.run_until(converged, within=120.0)
        if not is_repaired_offline:
            for host in rng.sample(hosts, rng.randint(1, 2)):
                undelete(host)
        maybe_kill()
        world.run_until(converged, within=120.0)
        assert bool(state_of(office.node.space()).base.blocks.maps) == is_paged
        require_queries(sales_of(tablet), dict(sales_of(office)))
        assert dict(issues_of(office)) == dict(issues_of(tablet))
        return dict(issues_of(office)), dict(sales_of(office))


@pytest.mark.parametrize("seed", SEEDS)
def test_an_undone_delete_equals_no_delete_under_partitions_compactions_and_kills(seed, request):
    is_paged = seed % 2 == 1
    if is_paged:
        request.getfixturevalue("small_blocks")
    assert run(seed, is_paged, deletes=True) == run(seed, is_paged, deletes=False)


@pytest.mark.usefixtures("small_blocks")
def test_the_watch_and_the_live_query_of_a_peer_follow_a_record_out_and_back():
    with World(seed=1) as world:
        office, tablet = world.spawn(2, config=CONFIG)
        sales = sales_of(office)
        sales.update(some_sales(range(9)))
        world.run_until(converged, within=60.0)
        sale = sales["s1"]
        watch = sales_of(tablet).watch()
        live = tablet.node.live("SELECT count(*) AS n FROM sales")
        for action, count in ((sales.get, 9), (sales.pop, 8), (sales.undelete, 9), (sales.pop, 8)):
            action("s1")
            assert world.run_in(tablet, anext(live)) == [{"n": count}]
        sales.empty_trash()
        world.run_until(converged, within=60.0)
        assert [(change.old, change.new) for change in watch.take_all()] == [(sale, None), (None, sale), (sale, None)]


def test_a_blocking_client_and_its_node_share_the_trash():
    with Node("desk", listen="127.0.0.1:0", discovery=False) as node, Client(node.addresses) as client:
        products = client.table("products", Product, trash=True)
        own = node.table("products", Product)
        products.update(dict.fromkeys("abcd", TEA))
        products.delete("a")
        change = products.revert(RecordChange(id="b", old=None, new=TEA, member=None, local=True))
        with client.batch() as batch:
            batch.delete(client.table("products", Product, trash=False), "d")
            batch.delete(products, "c")
        assert list(products.deleted()) == ["a", "b", "c"]
        assert products.deleted() == own.deleted()
        assert products.count() == 0
        products.undelete("a")
        products.revert(change)
        assert products.select() == {"a": TEA, "b": TEA}
        for table, id in ((products, "a"), (own, "b")):
            with pytest.raises(KeyError):
                table.undelete("d")
            with pytest.raises(InvalidValue, match="time zone"):
                table.empty_trash(before=datetime(2020, 1, 1))
            assert table.empty_trash(before=datetime(2020, 1, 1, tzinfo=UTC)) == 0
            assert table.empty_trash() == 1
            products.delete(id)


@pytest.mark.parametrize("trash", [False, True])
def test_a_restore_and_an_import_warn_of_records_that_were_not_in_the_trash(trash, tmp_path, caplog, capsys):
    async def restore_twice() -> None:
        data = tmp_path / "desk"
        file = tmp_path / "export.json"
        async with Node("desk", data=data, listen="127.0.0.1:0", discovery=False, extensions=[ControlSocket]) as node:
            await node.space().ready()
            for _ in range(1200):  # the socket opens in the background
                if await gossamer("status", "--data", str(data)) != 3:
                    break
                await asyncio.sleep(0.05)
            products = node.table("products", Product, trash=trash)
            products["a"] = TEA
            file.write_text(node.space().export())
            products.clear()
            assert await gossamer("import", str(file), "--data", str(data)) == 0
            assert ("trash=True" in capsys.readouterr().err) != trash
            del products["a"]
            node.space().restore(file.read_text())
            assert ("offline edits" in caplog.text) != trash
            assert products["a"] == TEA

    asyncio.run(restore_twice())


@pytest.mark.parametrize("opener", ["node", "client"])
@pytest.mark.parametrize(
    ("first", "second", "is_kept"), [(True, None, True), (False, None, False), (True, False, False)]
)
def test_a_handle_that_omits_the_option_obeys_the_table(opener, first, second, is_kept, tmp_path, caplog):
    options = {"data": tmp_path, "listen": "127.0.0.1:0", "discovery": False}
    with Node("desk", **options) as node, Client(node.addresses) as client:
        node.table("products", Product).update(dict.fromkeys("abcde", TEA))
        assert (node if opener == "node" else client).table("products", Product, trash=first).count() == 5
    with Node("desk", **options) as node, Client(node.addresses) as client:
        own = node.table("products", Product, trash=second)
        remote = client.table("products", Product, trash=second)
        own.pop("a")
        remote.delete("b")
        with client.batch() as batch:
            batch.delete(remote, "c")
        own.revert(RecordChange(id="d", old=None, new=TEA, member=None, local=True))
        own.clear()
        assert not own
        assert list(own.deleted()) == (list("abcde") if is_kept else [])
    assert "final" not in caplog.text


def test_a_client_obeys_its_own_handle_that_has_sent_no_request():
    with Node("desk", listen="127.0.0.1:0", discovery=False) as node, Client(node.addresses) as client:
        node.table("products", Product)["a"] = TEA
        products = client.table("products", Product, trash=True)
        client.table("products", Product).clear()
        assert list(products.deleted()) == ["a"]


@pytest.mark.parametrize("way", ["clear", "delete", "restore"])
def test_another_member_obeys_the_option(way):
    with World(seed=1) as world:
        office, tablet = world.spawn(2)
        space = tablet.node.space()
        world.run_until(converged, within=60.0)
        empty = space.export()
        events = space.watch()
        issues_of(office)
        world.run_until(lambda _: space.clock, within=60.0)  # the option is stored once the office has joined
        assert events.take_all() == [] and space.value == {}
        assert json.loads(space.export()) == {**json.loads(empty), "trash": ["issues"]}
        issues = space.table("issues", Issue)
        issues["a"] = issue()
        if way == "clear":
            issues.clear()
        elif way == "delete":
            space.delete("issues")
        else:
            space.restore(empty)
        world.run_until(converged, within=60.0)
        assert not issues_of(office)
        issues_of(office).undelete("a")
        assert dict(issues_of(office)) == {"a": issue()}


def test_the_option_is_stored_once_and_again_after_a_rollback():
    with World(seed=1) as world:
        (office,) = world.spawn(1)
        space = office.node.space()
        with pytest.raises(ZeroDivisionError), space.transaction():
            issues = issues_of(office)
            raise ZeroDivisionError
        issues["a"] = issue()
        clock = space.clock
        issues_of(office)
        assert space.clock == clock
        del space.table("issues", Issue)["a"]
        assert list(issues.deleted()) == ["a"]


def test_a_visitor_of_a_space_stores_the_option_only_if_that_lacks_it():
    with World(seed=1) as world:
        hosts = world.spawn(3)
        world.run_until(converged, within=60.0)
        for host in hosts:
            space = host.node.space("user", replicas=1)
            space.table("issues", Issue, trash=True)
            world.run(space.ready())
            assert sum(space.clock.values()) == 1
            world.run(space.close())


def test_a_newcomer_may_open_a_table_in_a_space_that_was_dropped_and_created_again():
    with World(seed=1) as world:
        (office,) = world.spawn(1)
        office.node.space("shop").map("prices")["tea"] = 3
        world.run(office.node.drop_space("shop"))
        office.node.space("shop").table("issues", Issue)["a"] = issue()
        (tablet,) = world.spawn(1)
        space = tablet.node.space("shop")
        issues = space.table("issues", Issue, trash=True)
        world.run(space.ready())
        issues["b"] = issue()
        world.run_until(converged, within=60.0)
        del office.node.space("shop").table("issues", Issue)["b"]
        world.run_until(converged, within=60.0)
        assert (list(issues), list(issues.deleted())) == (["a"], ["b"])


def test_opening_a_table_on_a_lone_node_without_a_disk_writes_nothing():
    with World(seed=1) as world:
        (script,) = world.spawn(1, data=None)
        assert not issues_of(script)
        world.run(script.node.space().ready())
        assert not script.node.space().clock
