"""What all tests need of the process they run in.

With ``GOSSAMER_TEST_EAGER=1`` every event loop has ``asyncio.eager_task_factory``, as programs
set it: a task then begins, and may end, inside the call that makes it.
"""

import asyncio
import gc
import os
import signal
import sys
import tempfile
from collections.abc import Iterator
from unittest import mock

import pytest
from hypothesis import HealthCheck, settings

from gossamer.crdt.core.blocks import BlockCache
from gossamer.pytest_plugin import FAULTS, REMARKS
from tests import budget, inside, tiers
from tests.spinning import spins  # noqa: F401 - a fixture of every test

# How long an example takes says nothing of what we test. CI tries the same examples each time, so that a failure is the
# fault of the change it stands at. Elsewhere they are new ones, with `--hypothesis-profile=many` twenty times as many.
# `few`, a tenth of them, shows what differs on another Python, or with other versions of what we need.
settings.register_profile(
    "any machine", deadline=None, suppress_health_check=[HealthCheck.too_slow], derandomize="CI" in os.environ
)
settings.register_profile("many", settings.get_profile("any machine"), max_examples=2000, derandomize=False)
settings.register_profile("few", settings.get_profile("any machine"), max_examples=10)
settings.load_profile("any machine")

# Tests make many small objects and few cycles. Collecting after each 700 of them takes a tenth of their time.
gc.set_threshold(20_000)

# Where it is set each of the many processes that tests start would compile everything anew: 0.3 s of a processor.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
sys.dont_write_bytecode = False

# Many containers set it. It would hide a program that does not flush what it prints into a pipe.
os.environ.pop("PYTHONUNBUFFERED", None)

# Tests bind sockets in their folders, and the path of a socket has a hundred bytes at most.
if len(os.fsencode(tempfile.gettempdir())) > 20 and os.access("/tmp", os.W_OK):
    tempfile.tempdir = os.environ["TMPDIR"] = "/tmp"

# Started in the background of a script, or by nohup, this process ignores them, and what it starts would inherit that:
# but Ctrl-C and a closed terminal are among the things we test. A handler is not inherited.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)
if hasattr(signal, "SIGHUP") and signal.getsignal(signal.SIGHUP) is signal.SIG_IGN:
    signal.signal(signal.SIGHUP, lambda *_: None)

if os.environ.get("GOSSAMER_TEST_EAGER"):

    class _Eager(asyncio.DefaultEventLoopPolicy):
        def new_event_loop(self) -> asyncio.AbstractEventLoop:
            loop = super().new_event_loop()
            loop.set_task_factory(asyncio.eager_task_factory)
            return loop

    asyncio.set_event_loop_policy(_Eager())


WORLDS = ("checkers", "cost", "endurance", "mutants", "nemesis", "report", "scenarios", "shrink", "stateful")
PURE = ("tests/crdt/", "tests/fuzz/", "tests/mesh/protocol/", *(f"tests/sim/test_{each}.py" for each in WORLDS))
AS_PYTHON = (
    "tests/crdt/test_builtin_interfaces.py",
    "tests/crdt/test_golden.py",
)  # what another Python may do otherwise


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_auto_num_workers() -> int:
    """One more than there are cores: many tests wait for processes and sockets."""
    return (len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1) + 1


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Mark what meets no real loop, socket or disk: values, cores, and nodes in a world. Skip the tests with outside
    servers unless ``-m`` names them. Apply ``--seed``."""
    for each in items:
        if budget.is_property(each):
            each.add_marker("property")
            if config.option.seed is not None:
                budget.set_seed(each, config.option.seed)
        if each.get_closest_marker("services") and "services" not in config.option.markexpr:
            each.add_marker(pytest.mark.skip("it needs an outside server: `make test-services` runs it"))
        if each.get_closest_marker("posix") and os.name != "posix":
            each.add_marker(pytest.mark.skip("it needs a POSIX system"))
        takes_a_world = "world" in getattr(each, "fixturenames", ())
        if takes_a_world or (each.nodeid.startswith(PURE) and not each.nodeid.startswith(AS_PYTHON)):
            each.add_marker("pure")


@pytest.fixture(autouse=True, scope="module")
def small_collections() -> None:
    """A full collection would walk all tests and libraries, and many tests and worlds cause some."""
    gc.collect()
    gc.freeze()


@pytest.fixture(autouse=True, scope="session")
def commands_leave_this_process_as_it_is() -> Iterator[None]:
    """Tests call `gossamer sim run` in their own process. Without root, that would stay in a private network."""
    with mock.patch("gossamer.sim.sockets.namespace.gain_privileges_for_good"):
        yield


@pytest.fixture(autouse=True)
def no_world_stays_open() -> Iterator[None]:
    """A world replaces the clock and more for the whole process: one that is left open breaks tests that come later."""
    before = _open_worlds()
    yield
    assert _open_worlds() <= before, "this test, or a fixture of its file, left a simulated world open"


def _open_worlds() -> int:
    ambient = sys.modules.get("gossamer.sim.machine.ambient")
    return 0 if ambient is None else inside.users(ambient.REPLACEMENTS)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--small-blocks", action="store_true", help="run every test with the fixture `small_blocks`")
    parser.addoption("--tier", choices=tiers.TIERS, help="run one tier of tests/tiers.py")
    parser.addoption("--seconds-each", type=float, help="run the cases of each test for this long: see tests/budget.py")
    parser.addoption("--seed", type=int, help="give this seed to the selected properties, to repeat a failure")
    parser.addoption("--record-tiers", action="store_true", help="write tests/heavy.txt from the times of this run")


def pytest_configure(config: pytest.Config) -> None:
    if config.getoption("--tier"):
        config.pluginmanager.register(tiers.Tier(config.getoption("--tier")))
    if config.getoption("--seconds-each") is not None:
        config.pluginmanager.register(budget.Budget(config.getoption("--seconds-each")))
    if config.getoption("--record-tiers") and not hasattr(config, "workerinput"):
        config.pluginmanager.register(tiers.Recorder())
    if config.getoption("--hypothesis-seed"):
        settings.register_profile("seeded", settings(), derandomize=False)  # which would override that seed
        settings.load_profile("seeded")
    if "CI" in os.environ:  # the summary names each skipped test with its reason
        config.option.reportchars += "s"
        config.option.fold_skipped = False


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport(item: pytest.Item):
    """Many tests cause errors and faults on purpose. So the plugin reports those only for a failure, or with -v."""
    report = yield
    if not report.failed and item.config.option.verbose < 0:
        report.sections = [(title, text) for title, text in report.sections if title not in (REMARKS, FAULTS)]
    return report


@pytest.fixture
def small_blocks(monkeypatch: pytest.MonkeyPatch) -> None:
    """Maps are paged from four entries on, in blocks of about four, and memory holds two.

    Texts and lists have leaves of four spans, which are packed at the first chance.
    """
    monkeypatch.setattr("gossamer.crdt.sequence.spans.NODE_MAX", 4)
    monkeypatch.setattr("gossamer.crdt.sequence.spans.NODE_LOADED", 2)
    monkeypatch.setattr("gossamer.crdt.sequence.spans.UNPACKED_MIN", 0)
    monkeypatch.setattr("gossamer.crdt.sequence.fugue.EDITS_PER_CHECK", 1)
    monkeypatch.setattr("gossamer.crdt.sequence.leaf_index.BLOCK_MAX", 3)
    monkeypatch.setattr("gossamer.crdt.engine.paging.PAGED_MIN", 4)
    monkeypatch.setattr("gossamer.crdt.engine.paging.MARKS_SCALE", 2)
    monkeypatch.setattr("gossamer.crdt.core.blocks.BLOCK_ENTRIES", 4)
    monkeypatch.setattr("gossamer.crdt.core.blocks.BlockCache.__init__", _without_room(BlockCache.__init__))
    monkeypatch.setattr("gossamer.mesh.state.detached.RESIDENT_BYTES_MAX", 0)
    monkeypatch.setattr("gossamer.crdt.mirror.index.STEP_RECORDS", 3)
    monkeypatch.setattr("gossamer.crdt.mirror.index.FILLED_RECORDS", 5)
    monkeypatch.setattr("gossamer.crdt.mirror.index_notes.LOGGED_AFTER_MAX", 6)
    monkeypatch.setattr("gossamer.crdt.mirror.ids_view.FIRST_IDS", 2)
    monkeypatch.setattr("gossamer.crdt.mirror.ids_view.IDS_PER_LOOKUP", 2)
    monkeypatch.setattr("gossamer.crdt.mirror.mirror_table.ROWS_TOGETHER", 3)


def _without_room(init):
    return lambda cache, bytes_max=0: init(cache, 0)


@pytest.fixture(autouse=True)
def small_blocks_by_option(request: pytest.FixtureRequest) -> None:
    if request.config.getoption("--small-blocks"):
        request.getfixturevalue("small_blocks")
