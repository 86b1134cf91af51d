"""The pytest options ``--sim-seeds N`` and ``--sim-seed S``: with which seeds simulated tests run.

A ``@scenario`` whose name begins with ``test`` is such a test, and so is any test that takes the ``world`` fixture. A
failure says how to see it again, in the report of the test and once more at the end.

pytest loads this in every project where gossamer is installed: it imports nothing of ours before a test takes a world,
and touches no test that takes none.
"""

from __future__ import annotations

import shlex
import sys
from collections.abc import Generator, Iterable, Iterator
from itertools import chain
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from gossamer.sim import World

REPLAY = pytest.StashKey[dict[str, list[str]]]()  # by test
REMARKS = "beside the verdict of the simulator"  # the title of a section
REMARKS_MAX = 20  # lines in the summary, unless pytest is verbose
REMARKS_PER_TEST = 5
SEED_MAX = (1 << 64) - 1
SEED = "gossamer_seed"  # the argument that is given each seed; ``sim.scenario`` uses the same name


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("sim", "simulated worlds (gossamer)")
    group.addoption("--sim-seeds", type=_count, default=None, metavar="N", help="run each simulated test for N seeds")
    group.addoption("--sim-seed", type=_seed, default=None, metavar="S", help="the (first) seed")


def _count(text: str) -> int:
    if (count := int(text)) < 1:
        raise ValueError(f"at least one seed, not {count}")
    return count


def _seed(text: str) -> int:
    if not 0 <= (seed := int(text)) <= SEED_MAX:
        raise ValueError(f"a seed is 0 to 2**64-1, not {seed}")
    return seed


def pytest_configure(config: pytest.Config) -> None:
    config.stash[REPLAY] = {}


def _asked(config: pytest.Config) -> range | None:
    count, first = config.getoption("--sim-seeds"), config.getoption("--sim-seed")
    if count is None and first is None:
        return None
    return range(first or 0, (first or 0) + (count or 1))


@pytest.hookimpl(tryfirst=True)
def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    if SEED not in metafunc.fixturenames:
        return
    asked, marks = _asked(metafunc.config), metafunc.definition.own_markers
    own = [at for at, each in enumerate(marks) if each.name == "parametrize" and each.args[0] == SEED]
    if not own:  # no ``@scenario``
        metafunc.parametrize(SEED, asked or range(1))
    elif asked is not None:
        marks[own[0]] = pytest.mark.parametrize(SEED, asked).mark


@pytest.fixture
def world(request: pytest.FixtureRequest, gossamer_seed: int) -> Iterator[World[Any]]:
    """A world of the seed asked for (0 otherwise). Leaving it fails as leaving a ``with World()`` does.

    The fixtures of a ``@scenario`` get the world of its story, with its nodes.
    """
    from gossamer.sim import World

    if (told := getattr(request.function, "scenario", None)) is None:
        with World(gossamer_seed) as made:
            yield made
        return
    made = told.lent = told.world(gossamer_seed)
    try:
        told.populate(made)
        yield made
    finally:
        told.lent = None
        made.close()


def _replay(item: pytest.Item) -> str | None:
    parameters: dict[str, Any] = getattr(getattr(item, "callspec", None), "params", {})
    if SEED not in parameters:
        return None
    seed, told = parameters[SEED], getattr(item.function, "scenario", None)  # type: ignore[attr-defined]
    if told is not None and not told.needs_pytest:
        return str(told.replay(seed))
    here = Path(item.path)
    shown = here.relative_to(Path.cwd()) if here.is_relative_to(Path.cwd()) else here
    test = item.nodeid.partition("::")[2].replace(f"[{seed}]", "")
    return f"pytest {shlex.quote(f'{shown}::{test}')} --sim-seed {seed}"


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item, call: pytest.CallInfo[None]) -> Generator[None, Any, None]:
    result = yield
    report = result.get_result()
    if (remarks := sys.modules.get("sim.remarks")) is not None and remarks.RECENT:
        report.sections.append((REMARKS, "\n".join(remarks.RECENT)))
        remarks.RECENT.clear()
    if report.failed and (line := _replay(item)) is not None:
        report.sections.append(("replay", line))
        same = item.config.stash[REPLAY].setdefault(item.nodeid.partition("[")[0], [])
        if line not in same:
            same.append(line)


def _remarks(reports: Iterable[Any]) -> list[str]:
    """The errors that nodes logged and the warnings of worlds, for the first seed of each test that has any."""
    by_test: dict[str, list[str]] = {}
    for report in reports:
        if text := dict(getattr(report, "sections", ())).get(REMARKS):
            lines = [f"{report.nodeid}: {line.strip()}" for line in dict.fromkeys(text.splitlines())]
            by_test.setdefault(report.nodeid.partition("[")[0], lines[:REMARKS_PER_TEST])
    return list(chain.from_iterable(by_test.values()))


def pytest_terminal_summary(terminalreporter: Any, config: pytest.Config) -> None:
    if remarks := _remarks(chain.from_iterable(terminalreporter.stats.values())):
        terminalreporter.section(REMARKS, yellow=True)
        shown = remarks if config.getoption("verbose") > 0 else remarks[:REMARKS_MAX]
        for line in shown:
            terminalreporter.write_line(line)
        if len(shown) < len(remarks):
            terminalreporter.write_line(f"and {len(remarks) - len(shown)} more, which -v shows")
    if lines := config.stash[REPLAY]:
        terminalreporter.section("to see it again")
        for first, *more in lines.values():
            terminalreporter.write_line(f"replay: {first}" + (f"  # and {len(more)} seeds more" if more else ""))
