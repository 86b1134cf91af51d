"""Each start of a spawned node loads its imported program anew, so no memory survives a crash or crosses machines."""

import importlib
import sys
from functools import partial

import pytest

from gossamer.sim import NotSimulated, World, scenario

BOOKING = """
from __future__ import annotations
import asyncio, enum, pickle, random, time, uuid
from dataclasses import dataclass
import msgspec
from gossamer import Agent, Node

TAKEN = set()
LOADED = (uuid.uuid4(), random.random(), time.time())

class Mode(enum.Enum):
    OPEN = 1

@dataclass
class Seat:
    number: int

@dataclass
class Ticket:
    seat: Seat

class Row(msgspec.Struct):
    seats: list[Seat]

def check_modules():
    import booking
    assert booking.TAKEN is TAKEN
    assert type(pickle.loads(pickle.dumps(Seat(1)))) is Seat

def make(name, mode=Mode.OPEN, modes={}, **options):
    assert {mode, *modes.values()} == {Mode.OPEN}
    node = Node(name, **options)
    node.loaded = LOADED
    agent = Agent(name)

    @agent.capability(f"book_{name}")
    async def book(seat: int) -> bool:
        import booking_log
        check_modules()
        time.sleep(0.1)
        check_modules()
        await asyncio.to_thread(check_modules)
        is_free = seat not in TAKEN
        assert is_free == (seat not in booking_log.SEATS)
        TAKEN.add(seat)
        booking_log.SEATS.append(seat)
        return is_free

    @agent.capability(f"issue_{name}")
    async def issue(ticket: Ticket) -> Ticket:
        assert ticket == Ticket(Seat(ticket.seat.number))
        node.table("tickets", Ticket)["app"] = ticket
        return ticket

    node.add(agent)
    return node
"""
STORY = """
from gossamer import Node
from gossamer.sim import scenario

STARTS = []

def make(name, **options):
    STARTS.append(name)
    return Node(name, **options)

@scenario(nodes=2, program=make)
def story(world):
    assert STARTS == ["n1", "n2"]
"""


@pytest.fixture
def booking(tmp_path, monkeypatch):
    files = {"booking": BOOKING, "booking_log": "SEATS = []", "booking_story": STORY}
    for name, text in files.items():
        (tmp_path / f"{name}.py").write_text(text)
    monkeypatch.syspath_prepend(tmp_path)
    yield importlib.import_module("booking")
    for name in files:
        sys.modules.pop(name, None)


def book(world, node):
    return world.run_in(node, node.node.call(f"book_{node.name}", {"seat": 1}))


def check_memory(world):
    a, b = world.nodes
    assert [book(world, node) for node in (a, a, b, b)] == [True, False, True, False]
    a.crash()
    a.restart()
    assert [book(world, a), book(world, b)] == [True, False]


@pytest.mark.parametrize("given_to", ["spawn", "partial", "World", "scenario"])
def test_memory_belongs_to_one_start(booking, given_to):
    for seed in range(2):
        if given_to == "scenario":
            assert scenario(nodes=2, program=booking.make)(check_memory).run(seed).error is None
            continue
        with World(seed, program=booking.make if given_to == "World" else None) as world:
            program = {"spawn": booking.make, "partial": partial(booking.make, mode=booking.Mode.OPEN)}.get(given_to)
            world.spawn(2, program=program)
            check_memory(world)
    assert sys.modules["booking"] is booking
    assert not booking.TAKEN


@pytest.mark.parametrize("restarter", ["node", "host"])
def test_a_restart_by_another_process_loads_the_program_anew(booking, restarter):
    with World() as world:
        a, b = world.spawn(2, program=booking.make, mode=booking.Mode.OPEN)
        assert [book(world, a), book(world, b)] == [True, True]

        async def restart():
            a.crash()
            a.restart()

        world.run_in(b if restarter == "node" else world.host("operator"), restart())
        world.run_for(1.0)
        assert [book(world, a), book(world, b)] == [True, False]


def test_an_object_of_the_tests_copy_is_refused_unless_that_is_shared(booking):
    def make(**shared):
        with World(**shared) as world:
            world.spawn(1, program=booking.make, modes={"a": booking.Mode.OPEN})

    with pytest.raises(NotSimulated, match=r'copy of booking.*share=\["booking"\]'):
        make()
    make(share=["booking"])


@pytest.mark.parametrize("how", ["share", "closure"])
def test_a_test_can_share_the_program(booking, how):
    with World(share=["booking", "booking_log"] if how == "share" else []) as world:
        program = booking.make if how == "share" else lambda name, **options: booking.make(name, **options)
        a, b = world.spawn(2, program=program)
        assert [book(world, a), book(world, b)] == [True, False]
    assert {1} == booking.TAKEN


def test_the_module_of_a_scenario_is_the_tests_own(booking):
    assert importlib.import_module("booking_story").story.run(0).error is None


def test_the_seed_decides_what_an_import_reads(booking):
    def loaded():
        with World(3) as world:
            return [node.node.loaded for node in world.spawn(2, program=booking.make)]

    first = loaded()
    assert first == loaded()
    assert first[0] != first[1]


@pytest.mark.parametrize("first_use", ["in the test", "on the node"])
def test_the_test_can_use_its_own_models(booking, first_use):
    ticket = booking.Ticket(booking.Seat(7))
    with World() as world:
        (a,) = world.spawn(program=booking.make)

        async def use():
            rows = a.node.table("rows", booking.Row)
            rows["first"] = booking.Row([ticket.seat])
            assert rows["first"].seats == [ticket.seat]
            a.node.table("tickets", booking.Ticket)["test"] = ticket
            await a.node.call("issue_n1", {"ticket": ticket})
            assert a.node.table("tickets", booking.Ticket)["app"] == ticket

        if first_use == "in the test":
            a.node.table("tickets", booking.Ticket)["early"] = ticket
        world.run_in(a, use())
        tickets = a.node.table("tickets", booking.Ticket)
        assert tickets["app"] == tickets["test"] == ticket
