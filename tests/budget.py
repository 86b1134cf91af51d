"""Gives each test the same time, instead of a number of cases (``--seconds-each``).

The commit decides the order of a test's cases. A property, which is a test marked ``soak`` with a parameter ``seed``,
also gets new seeds from the commit, until its time is over. So a run can be repeated, and the next commit tries others.

The cases of a test run in one turn, so that pytest-xdist can give any test to any worker. A case that has begun is not
interrupted, and a test ends at its first failure.
"""

import itertools
import shlex
import subprocess
import time
from collections import defaultdict
from random import Random

import pytest

NEW_SEEDS = range(10_000, 1_000_000)  # beyond all listed ones
SEEDS_TOGETHER = 10  # for a property whose parameter ``seeds`` is a range
REPEAT = "to repeat this case"  # the title of a section


def function_of(node_id):
    return node_id.partition("[")[0]


def parameters_of(item):
    return getattr(getattr(item, "callspec", None), "params", {})


def is_property(item):
    parameters = parameters_of(item)
    has_seed = "seed" in parameters or isinstance(parameters.get("seeds"), range)
    return has_seed and item.get_closest_marker("soak") is not None


def set_seed(item, seed):
    parameters = parameters_of(item)
    if "seeds" in parameters:
        parameters["seeds"] = range(seed, seed + SEEDS_TOGETHER)
    else:
        parameters["seed"] = seed


def listed_seed(item, rng):
    parameters = parameters_of(item)
    return rng.choice(parameters["seeds"]) if "seeds" in parameters else parameters["seed"]


def turns(cases, rng):
    """Yield the cases of one test, each with the seed to give it, or None. For a property this never ends."""
    cases = rng.sample(cases, len(cases))
    # A known fault belongs to its seed.
    varied = [case for case in cases if is_property(case) and not {"fixed_seeds", "xfail"} & {*case.keywords}]
    new = ((case, rng.choice(NEW_SEEDS)) for case in itertools.cycle(varied))
    listed = {case: listed_seed(case, rng) for case in varied}
    for case in cases:
        yield from itertools.islice(new, 1)
        yield case, listed.get(case)
    yield from new


class Budget:
    """The plugin. pytest sees one case of each test, which runs the others and reports them under its own id."""

    def __init__(self, seconds, commit=None, clock=time.monotonic):
        self.seconds = seconds
        self.commit = commit or subprocess.run(["git", "rev-parse", "HEAD"], capture_output=True, text=True).stdout
        self.clock = clock
        self.turns = {}  # by the name of the test
        self.first = None  # the first case of the running test
        self.running = None  # the case and its seed
        self.has_ended = False  # a case of the running test has failed, or a property was skipped

    @pytest.hookimpl(wrapper=True, tryfirst=True)  # so it comes after all selections
    def pytest_collection_modifyitems(self, items):
        yield
        tests = defaultdict(list)
        for item in items:
            tests[function_of(item.nodeid)].append(item)
        items.clear()
        for name, cases in tests.items():
            later = turns(cases, Random(self.commit + name))
            first = next(later)
            self.turns[name] = itertools.chain([first], later)
            items.append(first[0])

    @pytest.hookimpl(wrapper=True, tryfirst=True)  # so each case has its own timeout
    def pytest_runtest_protocol(self, item, nextitem):
        if self.running is not None:
            return (yield)
        deadline = self.clock() + self.seconds
        self.first = item
        self.has_ended = False
        later = self.turns.pop(function_of(item.nodeid))
        self.begin(*next(later))
        result = yield
        for case, seed in later:
            if self.has_ended or self.clock() >= deadline:
                break
            self.begin(case, seed)
            case.ihook.pytest_runtest_protocol(item=case, nextitem=nextitem)
        self.running = None
        return result

    def begin(self, case, seed):
        self.running = case, seed
        if seed is not None:
            set_seed(case, seed)

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_makereport(self):
        report = yield
        case, seed = self.running
        report.nodeid = self.first.nodeid  # pytest-xdist accepts no other in this turn
        is_skipped = report.skipped and not hasattr(report, "wasxfail")
        self.has_ended |= report.failed or (is_skipped and seed is not None)
        if report.failed:
            words = ["pytest", "-m", case.config.option.markexpr, case.nodeid]
            words += [] if seed is None else ["--seed", str(seed)]
            report.sections.append((REPEAT, shlex.join(words)))
        return report

    def pytest_terminal_summary(self, terminalreporter):
        for report in terminalreporter.getreports("failed") + terminalreporter.getreports("error"):
            if command := dict(report.sections).get(REPEAT):
                terminalreporter.write_line(f"repeat: {command}")
