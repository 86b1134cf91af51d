"""``Postgres(setup=function)`` runs once, and gives each seed the same database."""

import asyncio
import os
import subprocess
import sys
import uuid
from functools import partial
from pathlib import Path

import pytest

from gossamer.sim import Postgres, SimError, World
from tests.sim.servers.support import needs

pytestmark = [needs("Linux", "PostgreSQL", "cc"), pytest.mark.slow]


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.delattr(os, "memfd_create", raising=False)  # as in conda-forge's Python


def count_call():
    with Path("calls").open("a") as calls:
        calls.write("x")


async def new_id():
    return uuid.uuid4()


def migrate(world):
    count_call()
    assert [node.name for node in world.nodes] == ["db"]
    SHOP.query(f"CREATE TABLE ids (id uuid PRIMARY KEY); INSERT INTO ids VALUES ('{world.run(new_id())}')")
    world.host("left-running", restart=True)
    world.run_for(100)


async def fail(world):
    count_call()
    await asyncio.sleep(1)
    raise KeyError("no such column")


SHOP = Postgres(user="shop", database="orders", setup=migrate)


def test_the_seed_that_runs_the_setup_is_like_a_later_one():
    runs = []
    for _ in range(2):
        with World(0) as world:
            world.host("other")
            db = world.host("db", SHOP)
            SHOP.query(f"INSERT INTO ids VALUES ('{world.run(new_id())}')")
            rows = SHOP.query("SELECT id, now(), random() FROM ids")
            assert len(rows) == 2
            assert world.now < 1
            db.crash("wiped")
            db.restart()
            assert SHOP.query("SELECT id FROM ids") == [rows[0][:1]]
        runs.append((rows, world.trace_hash))
    assert runs[0] == runs[1]
    assert Path("calls").read_text() == "x"


def test_a_coroutine_can_add_the_server():
    async def add():
        world.host("db", SHOP)

    with World(0) as world:
        world.run(add())
        assert SHOP.query("SELECT count(*) FROM ids") == [(1,)]


def test_an_error_of_the_setup_fails_every_seed():
    for seed in range(2):
        with pytest.raises(SimError, match="KeyError: 'no such column'"), World(seed) as world:
            world.host("db", Postgres(setup=fail))
    assert Path("calls").read_text() == "x"


def return_at_once(world):
    world.host("migrations", print)


def test_a_setup_that_does_not_wait_for_its_program_is_refused():
    with pytest.raises(SimError, match="run_until"), World(0) as world:
        world.host("db", Postgres(setup=return_at_once))


@pytest.mark.parametrize("setup", [lambda world: None, partial(migrate), SHOP.query, None])
def test_only_a_top_level_function_is_accepted(setup):
    with pytest.raises(TypeError, match="top level"):
        Postgres(setup=setup)


SCENARIO = """
from gossamer.sim import Postgres, scenario

def record(event):
    with open("events", "a") as events:
        print(event, file=events)

def migrate(world):
    record("setup")

@scenario(seeds=range(2))
def test_app(world):
    world.host("db", Postgres(setup=migrate))
    record("run")
    assert not world.operation("order")
"""


@pytest.mark.parametrize("command", ["gossamer sim shrink test_app.py --seed 0", "pytest --sim-fork test_app.py"])
def test_forked_runs_share_one_setup(command):
    Path("test_app.py").write_text(SCENARIO)
    subprocess.run([sys.executable, "-m", *command.split()], check=False)
    first, *later = Path("events").read_text().split()
    assert first == "setup"
    assert len(later) >= 2
    assert set(later) == {"run"}
