"""A ``@scenario`` is a test like any other: in a class, with fixtures, awaited, under other decorators."""

from __future__ import annotations

import asyncio
import unittest
from collections.abc import Callable
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gossamer.sim import SimNode, World, scenario
from tests.sim.toy import Toy

toys = scenario(nodes=2, program=Toy, seeds=range(2))


@pytest.fixture
def first(world: World[Toy]) -> SimNode[Toy]:
    """A fixture that takes the world gets that of the story."""
    return world.nodes[0]


class TestInAClass:
    @toys
    def test_method(self, world: World[Toy]) -> None:
        assert isinstance(self, TestInAClass) and len(world.nodes) == 2

    @toys
    @staticmethod
    def test_static_method(world: World[Toy]) -> None:
        assert len(world.nodes) == 2

    @pytest.mark.parametrize("number", [1, 2])
    @toys
    def test_method_with_all_of_it(self, world: World[Toy], number: int, tmp_path: Path) -> None:
        assert isinstance(self, TestInAClass) and len(world.nodes) == 2 and number in (1, 2) and tmp_path.is_dir()


class Old(unittest.TestCase):
    told: list[int] = []  # noqa: RUF012 - of both seeds

    @toys
    def test_without_arguments_all_seeds_are_run(self, world: World[Toy]) -> None:
        self.told.append(world.seed.value)

    def tearDown(self) -> None:
        self.assertEqual(self.told, [0, 1])


@toys
@pytest.mark.parametrize("seed", ["of", "ours"])
def test_parameters_and_fixtures(world: World[Toy], seed: str, first: SimNode[Toy], tmp_path: Path) -> None:
    assert first is world.nodes[0] and seed in ("of", "ours") and tmp_path.is_dir()


@pytest.mark.asyncio
@toys
async def test_awaited_in_the_worlds_own_time(world: World[Toy]) -> None:
    await asyncio.sleep(1000.0)
    assert world.now >= 1000.0


@mock.patch("os.getlogin")
@toys
def test_patched_above(login: mock.Mock, world: World[Toy], tmp_path: Path) -> None:
    assert isinstance(login, mock.Mock) and len(world.nodes) == 2 and tmp_path.is_dir()


@pytest.mark.parametrize("number", [1])
@toys
@mock.patch("os.getlogin")
def test_patched_below(world: World[Toy], login: mock.Mock, number: int) -> None:
    assert isinstance(login, mock.Mock) and len(world.nodes) == 2 and number == 1


@settings(max_examples=3)
@given(st.integers())
@toys
def test_drawn_above(world: World[Toy], number: int) -> None:
    assert world.now < 1.0 and isinstance(number, int)
    world.run_for(10.0)


@toys
@settings(max_examples=3)
@given(number=st.integers())
def test_drawn_below(world: World[Toy], number: int) -> None:
    """Each example has a world of its own."""
    assert world.now < 1.0 and isinstance(number, int)
    world.run_for(10.0)


def hides(test: Callable[[Any], None]) -> Callable[[Any], None]:
    """A decorator without ``functools.wraps``."""

    def test_inner(world: World[Toy]) -> None:
        test(world)

    return test_inner


def with_a_world(test: Callable[[Any], object]) -> None:
    with World() as world:
        test(world)


def nothing() -> None: ...


def yields(world: World) -> Any:
    yield world


@pytest.mark.parametrize(
    ("wrong", "why"),
    [
        (lambda: scenario(nothing), r"nothing must take a world: write `def nothing\(world\)`"),
        (lambda: scenario(yields), r"yields must be .* without `yield`"),
        (lambda: scenario(nodes=2)(TestInAClass), r"TestInAClass must be a `def`"),
        (lambda: with_a_world(hides(test_parameters_and_fixtures)), r"use functools\.wraps"),
    ],
)
def test_what_cannot_be_run_says_why(wrong: Callable[[], object], why: str) -> None:
    with pytest.raises(TypeError, match=why):
        wrong()


def test_time_cannot_be_let_pass_where_it_is_awaited() -> None:
    async def waits(world: World) -> None:
        world.run_for(1.0)

    with pytest.raises(RuntimeError, match=r"await asyncio\.sleep\(seconds\)"):
        scenario(waits)(0)


@scenario(seeds=[0])
def test_waits_a_second(world: World[Toy]) -> None:
    world.run_for(1)
    assert world.now >= 1


def test_a_scenario_that_is_a_test_can_still_be_run_with_a_seed() -> None:
    assert test_waits_a_second.run(7).error is None
