"""Tables and defaults on nodes: watches, restarts, snapshots, bulk loads, and the blocking form."""

import json
import re
from dataclasses import asdict, dataclass, field
from pathlib import Path
from random import Random
from typing import Annotated

import pytest

from gossamer import InvalidValue, Node, NodeConfig, Range, StateConfig
from gossamer.crdt import Counter
from gossamer.sim import World, converged


@dataclass
class Card:
    title: str
    votes: Annotated[int, Counter] = 0


def cards_of(host):
    return host.node.table("cards", Card, index="title")


def declare(host):
    host.node.space().defaults({"tax": 19, "hint": "?", "columns": ["todo", "done"], "cards": {"0": Card("hello", 1)}})


def test_a_watch_has_the_old_record_the_new_one_and_the_member():
    with World(seed=1) as world:
        ann, bob = world.spawn(2)
        world.run_for(3.0)
        watch = cards_of(ann).watch()
        cards_of(ann)["c"] = Card("new")
        world.run_for(1.0)
        for card in (Card("new", 1), Card("packed", 2), Card("sent")):
            cards_of(bob)["c"] = card
        world.run_for(1.0)
        del cards_of(bob)["c"]
        world.run_for(1.0)
        assert [(it.id, it.old, it.new, it.member, it.local) for it in watch.take_all()] == [
            ("c", None, Card("new"), ann.name, True),
            ("c", Card("new"), Card("sent"), bob.name, False),
            ("c", Card("sent"), None, bob.name, False),
        ]
        assert watch.coalesced == 2


def test_the_queue_of_a_slow_watcher_is_bounded():
    with World(seed=1) as world:
        (host,) = world.spawn(1, config=NodeConfig(state=StateConfig(watch_events_max=4)))
        watch = cards_of(host).watch()
        for number in range(50):
            cards_of(host)["c"] = Card("tea", number)
        assert [change.new.votes for change in watch.take_all()] == [0, 1, 2, 49]
        assert watch.coalesced == 46


@pytest.mark.parametrize("seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(2, 200))])
def test_an_app_with_defaults_through_cuts_restarts_and_new_nodes(seed):
    rng = Random(seed)
    config = NodeConfig(state=StateConfig(fold_frames=8))
    with World(seed=seed) as world:
        hosts = list(world.spawn(2, config=config))
        watch = cards_of(hosts[0]).watch()
        declare(hosts[0])
        hosts[0].node.register("tax").set(7)
        hosts[0].node.space().delete("hint")
        hosts[0].node.list("columns").remove("done")
        cuts = []
        for number in range(12):
            match rng.choice(["cut", "heal", "restart", "install"]):
                case "cut" if not cuts:
                    cuts.append(world.partition(hosts[:1], hosts[1:]))
                    world.run_until(lambda: cuts[0].fired, within=120.0)
                case "heal" if cuts:
                    cuts.pop().remove()
                case "restart":
                    hosts[-1].crash()
                    hosts[-1].restart()
                case "install" if len(hosts) < 4:
                    hosts += world.spawn(1, config=config)
            host = rng.choice([*hosts, hosts[-1]])
            declare(host)
            host.node.list("columns").append(number)
            with cards_of(host).edit("0") as card:
                card.votes += 1
            id = rng.choice("ab")
            if rng.random() < 0.3:
                cards_of(host).pop(id, None)
            else:
                cards_of(host)[id] = Card(str(number))
            world.run_in(host, host.node.space().flush())
            world.run_for(rng.choice([0.01, 8.0]))
            assert (hosts[0].node.space().get("tax"), hosts[0].node.space().get("hint")) == (7, None)
        for cut in cuts:
            cut.remove()
        world.run_until(converged, within=120.0)

        shown = {}
        for change in watch.take_all():
            assert shown.pop(change.id, None) == change.old
            if change.new is not None:
                shown[change.id] = change.new
        for host in hosts:
            assert cards_of(host) == shown
            assert shown["0"] == Card("hello", 13)
            assert sorted(host.node.list("columns"), key=str) == sorted(["todo", *range(12)], key=str)


@pytest.mark.parametrize("seed", range(3))
def test_a_new_node_does_not_repeat_a_delete_that_a_restore_has_undone(seed):
    def vote(host):
        with cards_of(host).edit("0") as card:
            card.votes += 10

    with World(seed=seed) as world:
        (server,) = world.spawn(1)
        declare(server)
        space = server.node.space()
        text = space.export()
        for step in (
            cards_of(server).clear,
            space.list("columns").clear,
            lambda: space.restore(text),
            lambda: vote(server),
        ):
            step()
            world.run_for(1.0)
        (script,) = world.spawn(1)
        declare(script)
        vote(script)
        script.node.list("columns").append("later")
        world.run_until(converged, within=30.0)
        assert (cards_of(server)["0"].votes, space.get("columns")) == (21, ["todo", "done", "later"])


def test_a_bulk_load_is_larger_than_the_backlog():
    with World(seed=1) as world:
        (host,) = world.spawn(1, config=NodeConfig(state=StateConfig(backlog_bytes_max=2 << 20)))
        cards_of(host).update({str(number): Card("x" * 100_000) for number in range(50)})
        world.run_in(host, host.node.space().flush())
        host.crash()
        host.restart()
        assert len(cards_of(host)) == 50


def test_a_table_without_asyncio():
    with Node(listen="127.0.0.1:0", discovery=False) as node:
        cards = node.table("cards", Card, index=("title",))
        watch = cards.watch()
        cards.defaults({"c": Card("tea")})
        with node.space().transaction(), cards.edit("c") as card:
            card.votes += 1
        assert cards == dict(cards) == dict(cards.items()) == cards.where(title="tea") == {"c": Card("tea", 1)}
        assert [next(watch).new.votes for _ in range(2)] == [0, 1]


@pytest.mark.parametrize("guide", ["tables.md", "schema-migrations.md"])
def test_the_guide_prints_what_it_shows(guide, tmp_path, monkeypatch, capsys):
    page = (Path(__file__).parents[3] / "docs/guides" / guide).read_text(encoding="utf-8")
    program = "".join(re.findall(r"```python\n(.*?)```", page, flags=re.S))
    monkeypatch.chdir(tmp_path)
    exec(program.replace('Node("desk",', 'Node("desk", discovery=False,'), {"__name__": __name__})
    assert capsys.readouterr().out.splitlines() == re.findall(r"# -> (.*)", program)


@pytest.mark.parametrize("seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(2, 200))])
def test_running_totals_equal_recomputed_ones_through_cuts_and_undo(seed):
    rng = Random(seed)
    with World(seed=seed) as world:
        hosts = list(world.spawn(3, config=NodeConfig(state=StateConfig(fold_frames=8))))
        world.run_for(3.0)
        totals = {}  # by watch
        made = []
        cut = None
        for number in range(40):
            host = rng.choice(hosts)
            cards = host.node.table("cards", Card, index=("title", "votes"))
            id = rng.choice("abcd")
            is_valid = id in cards and id not in cards.invalid()
            match rng.choice(["put", "put", "save", "revert", "delete", "spoil", "watch", "cut"]):
                case "put":
                    cards[id] = Card(rng.choice("xy"), number)
                case "save" if is_valid:
                    made.append(cards.save(id, Card("y", number), base=Card("x", 1)))
                case "revert" if made and made[-1].id in cards:
                    cards.revert(made.pop())
                case "delete" if id in cards:
                    del cards[id]
                case "spoil" if is_valid:
                    host.node.map("cards").map(id)["title"] = 0
                case "watch":
                    fitting = host.node.table("cards", Card, strict=False)
                    totals[cards.watch()] = [fitting, sum(card.votes for card in fitting.values())]
                case "cut" if cut is None:
                    cut = world.partition(hosts[:1], hosts[1:])
                    world.run_until(lambda cut=cut: cut.fired, within=120.0)
                case "cut":
                    cut.remove()
                    cut = None
            world.run_for(rng.choice([0.01, 8.0]))
            for watch, total in totals.items():
                for change in watch.take_all():
                    total[1] += (change.new.votes if change.new else 0) - (change.old.votes if change.old else 0)
                    assert change.invalid is None or change.new is None
                assert total[1] == sum(card.votes for card in total[0].values())
                assert total[1] == total[0].sum("votes", {"title": Range("", None)})


def test_a_watch_distinguishes_a_record_that_does_not_fit_from_a_deleted_one(caplog):
    with World(seed=1) as world:
        (host,) = world.spawn(1)
        cards_of(host)["a"] = Card("tea")
        watch = cards_of(host).watch()
        strict = host.node.table("cards", Card, strict=True).watch()
        host.node.map("cards").map("a")["title"] = 1
        host.node.map("cards").map("b")["title"] = None
        cards_of(host)["a"] = Card("milk")
        spoilt, repaired = watch.take_all()
        assert (spoilt.new, spoilt.invalid.path, repaired.old, repaired.invalid) == (None, ("title",), None, None)
        assert any("'b'" in text for text in caplog.messages)
        assert [(change.id, bool(change.invalid)) for change in strict.take_all()] == [("a", 1), ("b", 1), ("a", 0)]
        for change in (spoilt, repaired):  # they look like a delete and a creation
            with pytest.raises(InvalidValue, match="reverted"):
                cards_of(host).revert(change)


def test_watches_end_apart():
    with World(seed=1) as world:
        (host,) = world.spawn(1)
        cards_of(host)["a"] = Card("tea")
        first = cards_of(host).watch()
        second = cards_of(host).watch()
        world.run(first.aclose())
        cards_of(host)["a"] = Card("milk")
        world.run(second.aclose())
        cards_of(host)["a"] = Card("cake")
        third = cards_of(host).watch()
        del cards_of(host)["a"]
        olds = [[change.old.title for change in watch.take_all()] for watch in (first, second, third)]
        assert olds == [[], ["tea"], ["cake"]]


@pytest.mark.parametrize("has_left", [False, True])
def test_changed_has_the_name_of_a_member_that_is_offline_after_a_snapshot_and_a_restart(has_left):
    with World(seed=1) as world:
        ann, bob = world.spawn(2, config=NodeConfig(state=StateConfig(fold_frames=8)))
        cards_of(ann)["a"] = Card("tea")
        world.run_until(converged, within=30.0)
        for _ in range(20):
            with cards_of(bob).edit("a") as card:
                card.votes += 1
            world.run_for(1.0)
        if has_left:
            bob.stop()
        else:
            bob.crash()
        world.run_for(30.0)
        ann.crash()
        ann.restart()
        title, votes = cards_of(ann).changed("a").values()
        assert (title.member, votes.member) == (ann.name, bob.name)
        assert 19 <= (votes.time - title.time).total_seconds() < 50


def test_an_assignment_that_stores_added_fields_is_one_change_with_the_fields_of_before():
    @dataclass
    class LaterCard(Card):
        column: str = "todo"
        tags: list[str] = field(default_factory=list)

    with World(seed=1) as world:
        (host,) = world.spawn(1)
        cards_of(host)["a"] = Card("tea")
        cards = host.node.table("cards", LaterCard)
        watch = cards.watch()
        cards["a"] = LaterCard("milk")
        host.node.map("cards").map("a")["title"] = 1
        assigned, spoilt = watch.take_all()
        assert assigned.new == LaterCard("milk")
        assert json.loads(json.dumps(asdict(spoilt))).keys() == {"id", "old", "new", "member", "local"}
