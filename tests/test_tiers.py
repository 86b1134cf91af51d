"""The tiers have each test exactly once, and `make test` has every feature."""

import re
import tomllib
from pathlib import Path
from types import SimpleNamespace

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tests.tiers import ESSENTIAL, INTEGRATIONS, NEVER_FAST, TIERS, Tier, choose_heavy, function_of

ROOT = Path(__file__).parent.parent


def functions_in(folder):
    return [
        f"{file.relative_to(ROOT).as_posix()}::{name}"
        for file in folder.rglob("test_*.py")
        for name in re.findall(r"^(?:async )?def (test\w+)", file.read_text(encoding="utf-8"), re.M)
    ]


def selected(tier, names):
    plugin = Tier(tier)
    items = [SimpleNamespace(nodeid=name) for name in names if plugin.may_have_tests(name.partition("::")[0])]
    plugin.pytest_collection_modifyitems(items)
    return [item.nodeid for item in items]


def test_the_tiers_divide_all_tests_and_the_fast_one_has_each_feature():
    names = functions_in(ROOT / "tests")
    names += [case for case in ESSENTIAL if function_of(case) in names]
    fast = selected("fast", names)
    assert sorted(name for tier in TIERS for name in selected(tier, names)) == sorted(names)
    features = {found[0] for name in names if (found := re.match(r"tests/mesh/(extensions/)?\w+/", name))}
    assert [start for start in (*features, *ESSENTIAL) if not any(name.startswith(start) for name in fast)] == []
    assert [path for path in NEVER_FAST + INTEGRATIONS if not (ROOT / path).exists()] == []


def test_the_gate_has_one_case_of_a_heavy_test_and_all_rules_of_imports():
    heavy = [f"tests/sim/test_scenarios.py::test_a_shipped_story_holds[{case}]" for case in "abc"]
    rules = [f"tests/test_source_rules.py::test_arrows_of_import_point_down[{case}]" for case in "abc"]
    assert selected("rest", heavy + rules) == heavy[:1] + rules
    assert selected("cases", heavy + rules) == heavy[1:]


def test_slow_and_skipped_tests_are_heavy_but_a_file_keeps_its_cheapest():
    durations = {"a.py::quick[1]": 0.01, "a.py::long": 1, "a.py::absent": 0, "b.py::cheapest": 0.2, "c.py::long": 1}
    assert choose_heavy(durations, {"a.py::absent"}) == ["a.py::absent", "a.py::long", "c.py"]


def test_all_that_the_gate_installs_is_pinned_within_its_bounds():
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    text = (ROOT / "constraints.txt").read_text(encoding="utf-8")
    assert "://" not in text
    pins = re.findall(r"^([\w.-]+)==(\S+)", text, re.M)
    extras = ("a2a", "dev", "docs", "fast-tests", "mcp", "otel", "others", "test", "yjs")
    lines = [*project["dependencies"], *(line for extra in extras for line in project["optional-dependencies"][extra])]
    for wanted in map(Requirement, lines):
        versions = [version for name, version in pins if name == canonicalize_name(wanted.name)]
        is_pinned = versions and all(version in wanted.specifier for version in versions)
        assert is_pinned or wanted.name == "gossamer", f"{wanted}: run `make constraints`"


def test_a_core_test_has_its_first_case_in_the_fast_tier_and_the_others_in_a_stage():
    core, other = "tests/mesh/state/test_a.py::test_b", "tests/sim/test_a.py::test_b"
    durations = {f"{test}[{case}]": 0.16 for test in (core, other) for case in range(3)}
    tier = Tier("fast")
    tier.heavy = set(choose_heavy(durations, set()))
    tiers = [tier.tier_of(case, is_first_case=case.endswith("[0]")) for case in durations]
    assert tiers == ["fast", "cases", "cases", "rest", "cases", "cases"]
