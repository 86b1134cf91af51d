"""pytest loads the library from its bytecode, and still explains the asserts that users see."""

import os
from pathlib import Path

import pytest

pytest_plugins = ["pytester"]

ROOT = Path(__file__).parents[2]
# pytest does this by itself for an installed wheel, but not for an editable installation.
AS_FOR_A_WHEEL = "import pytest\npytest.register_assert_rewrite('gossamer')\n"
REWRITTEN = """
import sys

def rewritten():
    packages = ("gossamer.backend_suite", "gossamer.crdt", "gossamer.mesh", "gossamer.sim")
    ours = [name for name in sys.modules if name.startswith(packages)]
    return {name for name in ours if "@pytest_ar" in vars(sys.modules[name])}
"""


def run(pytester, monkeypatch, test, conftest=""):
    monkeypatch.setenv("PYTHONPATH", os.pathsep.join([str(pytester.path), str(ROOT)]))
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    pytester.makeconftest(AS_FOR_A_WHEEL + conftest)
    pytester.makepyfile(test_theirs=REWRITTEN + test)
    return pytester.runpytest_subprocess("-p", "gossamer.pytest_plugin")


def test_only_modules_with_tests_are_rewritten(pytester, monkeypatch):
    test = """
def test_world(world):
    world.spawn(1)
    assert rewritten() == set()

def test_shipped_tests():
    import gossamer.backend_suite, gossamer.sim.scenarios.crash
    assert {"gossamer.backend_suite", "gossamer.sim.scenarios.crash"} <= rewritten()
"""
    run(pytester, monkeypatch, test, conftest="from gossamer import Node").assert_outcomes(passed=2)


@pytest.mark.parametrize("package", ["crdt", "mesh", "sim"])
def test_a_projects_own_package_of_the_same_name_keeps_its_explanations(pytester, monkeypatch, package):
    pytester.mkpydir(package).joinpath("checks.py").write_text("def check(count):\n    assert count + 1 == 3\n")
    test = f"from {package}.checks import check\ndef test_count():\n    check(6)\n"
    result = run(pytester, monkeypatch, test, conftest=f"pytest.register_assert_rewrite({package!r})")
    result.assert_outcomes(failed=1)
    result.stdout.fnmatch_lines(["E *assert (6 + 1) == 3"])
