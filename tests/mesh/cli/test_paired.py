"""The machine's node, the members that join through it, and what pairing does with existing data."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from gossamer import Agent, Node, TaskContext
from gossamer.mesh.cli.process.joiner import Joiner
from gossamer.mesh.control.requests.pairing_requests import Pair
from gossamer.mesh.core.node import system_env
from gossamer.mesh.core.stored_members import has_data
from gossamer.sim import World
from gossamer.transport.identity import Identity
from tests.lan.lan import NEVER_S, eventually
from tests.mesh.cli.test_pair import LOCAL, alive, machine, member, outcome, pairing
from tests.mesh.cli.test_service_install import WORKER
from tests.mesh.cli.test_up import gossamer, process, refused, up

Home = dict[str, str]
SCRIPT = """
import sys
from gossamer import Node
with Node(paired=True, data=sys.argv[1] or None) as node:
    node.space().ready(timeout=120)
    print(node.mesh_name, node.register("owner").value)
"""


@pytest.fixture
def laptop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Home:
    monkeypatch.chdir(tmp_path)
    return machine(tmp_path / "laptop")


@contextmanager
def founded(name: str, *options: str, secret: str = "") -> Iterator[Home]:
    """A machine with the first node of a mesh, whose key "owner" is ``name``."""
    home = machine(Path(name).absolute())
    Path(f"{name}.secret").write_text(secret or f"the long secret of {name}")
    with up(home, name, "--secret-file", f"{name}.secret", *options, *LOCAL):
        gossamer(home, "put", "owner", name)
        yield home


@contextmanager
def joined(home: Home, host: Home, *options: str) -> Iterator[tuple[subprocess.Popen[str], dict[str, Any]]]:
    with pairing(host) as (waiting, code), up(home, *options, *code, *LOCAL) as (node, ready):
        assert waiting.wait(NEVER_S) == 0
        eventually(lambda: gossamer(home, "get", "owner", "--data", ready["data"]).stdout, within_s=NEVER_S)
        yield node, ready


def script(home: Home, data: str = "", source: str = SCRIPT) -> str:
    done = subprocess.run([sys.executable, "-c", source, data], env=home, capture_output=True, text=True, check=False)
    return done.stdout + done.stderr


def warnings_of(node: subprocess.Popen[str]) -> str:
    node.terminate()
    assert node.stderr is not None
    return node.stderr.read()


@pytest.mark.slow
def test_programs_join_on_either_side_also_while_the_machines_node_is_stopped(laptop: Home) -> None:
    with founded("office", "--mesh", "lab") as office:
        with joined(laptop, office) as (_, ready):
            assert [script(office), script(laptop), script(laptop, "own")] == ["lab office\n"] * 3
        assert script(laptop, "own") == "lab office\n"
        assert "its own directory" in script(laptop, ready["data"])
        local = "from gossamer import Node\nwith Node(mesh='lab', data='trial') as node: node.register('x').set(1)"
        assert "Node(paired=True)" in script(laptop, source=local)
        assert "outside this machine's mesh" in script(laptop, "trial")
        assert "not 'shop'" in refused(laptop, "--paired", "--mesh", "shop", code=2)


@pytest.mark.slow
@pytest.mark.parametrize("options", [(), ("--mesh", "lab"), ("--data", "elsewhere")])
def test_before_any_pairing_members_join_the_only_node_with_a_secret(laptop: Home, options: tuple[str, ...]) -> None:
    with founded("office", *options) as office, up(office, "trial", *LOCAL), up(office, "worker", "--paired"):
        assert script(office).endswith(" office\n")


@pytest.mark.slow
def test_before_any_pairing_members_do_not_choose_between_two_secrets(laptop: Home) -> None:
    for name in ("club", "office"):
        Path(name).write_text(f"the long secret of {name}")
        with up(laptop, name, "--secret-file", name, *LOCAL):
            pass
    assert "different meshes: club, office" in refused(laptop, "--paired", code=2)


@pytest.mark.slow
def test_a_paired_member_and_a_local_node_never_share_a_directory(laptop: Home) -> None:
    with founded("office") as office, joined(laptop, office, "laptop"):
        ids = []
        for _ in range(2):
            with up(laptop, "worker", *LOCAL) as (trial, local):
                assert gossamer(laptop, "status").returncode == 3
                assert gossamer(laptop, "get", "owner", "--data", "worker").returncode == 1
                assert "--paired" in warnings_of(trial)
            with up(laptop, "worker", "--paired") as (worker, paired):
                eventually(lambda: alive(office) == {"office", "laptop", "worker"}, within_s=NEVER_S)
                assert json.loads(gossamer(laptop, "status", "--json").stdout)["name"] == "laptop"
                assert json.loads(gossamer(laptop, "status", "--json", "--data", "worker").stdout)["id"] == paired["id"]
                assert not warnings_of(worker)
            ids += [local["id"], paired["id"]]
        assert ids[:2] == ids[2:] and ids[0] != ids[1]
        assert json.loads(process(laptop, "up", "--paired", "--check", "--json").stdout)["no_keeper"]


@pytest.mark.slow
def test_a_crew_joins_the_paired_mesh(laptop: Home) -> None:
    Path("worker.py").write_text(WORKER)
    Path("crew.toml").write_text('[agents.lab]\nfile = "worker.py"\ncount = 2')
    words = ("run", "crew.toml", "--paired")
    assert "is not paired" in process(laptop, *words).stderr
    with (
        founded("office", "--mesh", "shop") as office,
        joined(laptop, office, "laptop"),
        subprocess.Popen([sys.executable, "-m", "gossamer", *words], env=laptop) as crew,
    ):
        try:
            eventually(lambda: alive(office) == {"office", "laptop", "lab-1", "lab-2"}, within_s=NEVER_S)
            assert gossamer(laptop, "call", "double", "n=2").stdout == "4\n"
        finally:
            crew.terminate()


@pytest.mark.slow
def test_data_reaches_another_mesh_only_with_merge(laptop: Home) -> None:
    with founded("office") as office, joined(laptop, office, "work"):
        gossamer(laptop, "put", "salaries", "confidential")
    with founded("club") as club:
        with pairing(club) as (waiting, code):
            refusal = refused(laptop, *code, *LOCAL)
            assert "--merge" in refusal and "NAME" in refusal
            with up(laptop, "zest", *code, *LOCAL):
                assert "tries left" not in waiting.communicate()[0]
                assert script(laptop) == "default club\n"
        with up(laptop, *LOCAL) as (earlier, _), up(laptop, *LOCAL) as (_, latest):
            assert latest["name"] == "zest" and "earlier pairing" in warnings_of(earlier)
        assert gossamer(club, "get", "salaries").returncode == 1
        with joined(laptop, club, "work", "--merge"):
            eventually(lambda: gossamer(club, "get", "salaries").stdout == "confidential\n", within_s=NEVER_S)


@pytest.mark.slow
def test_pairing_beside_a_running_node_names_the_old_secret(laptop: Home) -> None:
    with founded("office") as office, joined(laptop, office):
        pass
    with founded("office", "--merge", secret="the secret after the theft") as office:
        with up(laptop, *LOCAL), joined(laptop, office) as (node, second):
            assert "keeps the old secret" in warnings_of(node)
        with up(laptop, *LOCAL) as (_, rebooted):
            assert rebooted["id"] == second["id"]


@pytest.mark.slow
def test_pairing_with_data_or_an_invitation_admits_no_further_member(laptop: Home) -> None:
    with founded("office") as office, joined(laptop, office, "--data", "elsewhere"):
        assert "is not paired" in refused(laptop, "--paired", code=2)
    shop = machine(Path("shop").absolute())
    gossamer(shop, "admin", "create", "--key", "admin.key", "--mesh", "shop")
    invite = gossamer(shop, "invite", "till", "--key", "admin.key", "--role", "admin").stdout.strip()
    with (
        up(shop, "--invite", invite, *LOCAL),
        pairing(shop, "hall", "--key", "admin.key") as (_, code),
        up(laptop, *code, *LOCAL),
    ):
        assert "Client()" in script(laptop) and "--invite" in refused(laptop, "--paired", code=2)


@pytest.mark.slow
def test_a_plain_start_names_the_options_that_it_drops(laptop: Home) -> None:
    with up(laptop, "--mesh", "lab", *LOCAL):
        pass
    with up(laptop) as (node, _):
        assert "--mesh lab" in warnings_of(node)
    with up(laptop, "--mesh", "lab") as (node, _):
        assert "--listen 127.0.0.1:0" in warnings_of(node)


@pytest.mark.parametrize("kind", ["nothing", "agent", "value", "space", "blob", "task"])
async def test_each_kind_of_data_counts_for_a_merge(kind: str, tmp_path: Path) -> None:
    agent = Agent("lab")

    @agent.task("work")
    async def work(ctx: TaskContext) -> None: ...

    async with member(None, data=tmp_path) as node:
        if kind in ("agent", "task"):
            node.add(agent)
        await node.space().ready()
        match kind:
            case "value":
                node.register("key").set(1)
            case "space":
                node.space("other").counter("key").increment()
            case "blob":
                await node.blobs.put(b"content")
            case "task":
                await node.submit("work")
    assert has_data(tmp_path) == (kind not in ("nothing", "agent"))


async def test_an_ended_code_does_not_hide_a_member_that_cannot_be_reached() -> None:
    async with member() as earlier:
        async with member() as stopped:
            (closed,) = stopped.addresses
        events = Pair().items(earlier)
        await anext(events)
        await events.aclose()
        error = await outcome("12345678", *earlier.addresses, closed)
    assert error.startswith(f"{closed} cannot be reached") and "withdrawn" in error and "firewall" in error


@pytest.mark.parametrize("arguments", [{"secret": "x"}, {"secret_file": "x"}, {"invite": "x"}, {"open": True}])
def test_paired_excludes_other_ways_of_admission(arguments: dict[str, Any]) -> None:
    with pytest.raises(ValueError, match="cannot be combined"):
        Node(paired=True, **arguments)


def test_a_simulated_program_is_paired_with_the_nodes_of_its_world() -> None:
    seen = []

    async def program() -> None:
        async with Node(paired=True) as node:
            await node.space().ready()
            seen.append(node.register("owner").value)

    with World(seed=1) as world:
        world.spawn(1)[0].node.register("owner").set("desk")
        world.host("laptop", program)
        world.run_for(30)
    assert seen == ["desk"]


@pytest.mark.parametrize("seed", range(3))
def test_pairings_leave_a_neighbours_waiting_code_its_tries(seed: int) -> None:
    outcomes: dict[str, list[str]] = {"neighbour": [], "desk": []}
    codes = []

    async def show_codes(name: str) -> None:
        async with Node(secret=name) as node:
            while True:
                async for event in Pair().items(node):
                    if event["event"] == "code":
                        codes.append(event["code"])
                    else:
                        outcomes[name].append(event["event"])

    async def join() -> None:
        await Joiner(system_env(), codes[-1], lambda _: (Identity(bytes(32), system_env().suite), "new")).pair(())

    with World(seed=seed) as world:
        for name in outcomes:
            world.host(name, partial(show_codes, name))
            world.run_for(10)
        for number in range(4):
            world.host(f"new{number}", join)
            world.run_for(30)
    assert outcomes == {"neighbour": [], "desk": ["paired"] * 4}
