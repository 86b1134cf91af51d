"""After an edit, a replay still finds its bug, passes once that is fixed, and names the faults that it missed.

The oracle is the app's text: the bank loses money exactly if its debit and credit are in two transactions.
"""

import importlib
import json
import subprocess
import sys
from dataclasses import replace
from pathlib import Path
from random import Random

import pytest

from gossamer.sim import Nemesis, Plan, World
from gossamer.sim.scenario import find

pytest_plugins = ["pytester"]

SET_UP = """import sqlite3, time
db = sqlite3.connect("bank.db")
with db:
    db.execute("CREATE TABLE IF NOT EXISTS account (name PRIMARY KEY, cents)")
    db.execute("INSERT OR IGNORE INTO account VALUES ('a', 500), ('b', 500)")
"""
WORK = """def transfer():
    with db:
        db.execute("UPDATE account SET cents = cents - 1 WHERE name = 'a'")
    with db:
        db.execute("UPDATE account SET cents = cents + 1 WHERE name = 'b'")
def serve():
    while True:
        time.sleep(0.5)
        transfer()
serve()
"""
BANK = SET_UP + WORK
MOVED = BANK.replace("def transfer():\n", "def transfer():\n    cents = 1\n")
FIXED = MOVED.replace("""'a'")\n    with db:\n""", """'a'")\n""")
GONE = FIXED.replace("    with db:\n", "    with db as transaction:\n")
TEST = """import sqlite3
from gossamer.sim import Nemesis, draw_plan, scenario
@scenario
def bank(world):
    bank = world.host("bank", "bank.py")
    world.host("other")
    nemesis = Nemesis(world, draw_plan(world, 4, ["crash", "kill"]))
    nemesis.run(4)
    nemesis.end()
    assert sqlite3.connect(bank.path("bank.db")).execute("SELECT sum(cents) FROM account").fetchone() == (1000,)
"""


@pytest.fixture
def plan(tmp_path, monkeypatch):
    """A failing run with one fault, which is also saved as ``bank.json``."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path])
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    Path("bank.py").write_text(BANK)
    Path("check.py").write_text(TEST)
    scenario = find("check.py")
    for seed in range(40):
        whole = scenario.run(seed).plan()
        for fault in whole.faults if whole.broke else ():
            alone = scenario.run(seed, plan=replace(whole, faults=(fault,))).plan()
            if alone.broke and "transfer" in str(fault):
                Path("bank.json").write_text(alone.encode())
                return Plan.decode(alone.encode())
    pytest.fail("no seed finds the bug")


def replayed(plan, source):
    Path("bank.py").write_text(source)
    importlib.invalidate_caches()
    return find("check.py").run(plan.seed, plan=plan)


def sim(*arguments):
    command = [sys.executable, "-B", "-m", "gossamer", "sim", *arguments]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def with_added_lines(source, random):
    lines = source.splitlines()
    for _ in range(random.randint(1, 5)):
        at = random.randrange(len(lines))
        indent = lines[at][: -len(lines[at].lstrip())] if lines[at].strip() else None
        if indent is not None:
            lines.insert(at, indent + random.choice(["print('here')", "# a remark", "count = 1", ""]))
    return "".join(line + random.choice(["\n", "  # why?\n"]) for line in lines)


def test_added_lines_change_no_verdict(plan):
    for seed in range(20):
        buggy = with_added_lines(BANK, Random(seed))
        assert replayed(plan, buggy).error is not None, buggy
        fixed = with_added_lines(FIXED, Random(seed))
        outcome = replayed(plan, fixed)
        assert outcome.error is None and "did not strike" not in outcome.explain(), fixed


def test_a_line_that_was_edited_in_place_is_found_by_its_number(plan):
    assert replayed(plan, BANK.replace("db = ", "db = bank = ").replace("with db", "with bank")).error is not None


def test_a_plan_runs_once_while_the_app_is_unchanged(plan):
    scenario = find("check.py")
    worlds = []
    scenario.populate = worlds.append
    late = replace(plan.faults[0], begin=10**12)
    assert scenario.run(plan.seed, plan=replace(plan, faults=(late,))).error is None
    assert len(worlds) == 1


def test_the_checksum_has_its_own_field_and_a_file_without_it_goes_by_numbers(plan):
    fields = json.loads(plan.encode())
    checksum = fields["faults"][0].pop("checksum")
    assert checksum not in json.dumps(fields["faults"])
    old = Plan.decode(json.dumps(fields))
    assert replayed(old, BANK).broke == plan.broke
    assert f"{plan.faults[0].name} did not strike" in replayed(old, MOVED).explain()


def test_a_missed_fault_is_named_but_fails_nothing(plan):
    outcome = replayed(plan, GONE)
    missed = f"{plan.faults[0].name} did not strike"
    assert outcome.error is None and outcome.world.warnings == []
    assert missed in outcome.explain() and missed in outcome.warnings[0]


def test_a_fault_that_a_test_has_copied_from_a_file_is_named_too(plan, caplog):
    Path("bank.py").write_text(GONE)
    with World(plan.seed) as world:
        world.host("bank", "bank.py")
        Nemesis(world, plan.faults).run(4)
    assert f"{plan.faults[0].name} did not strike" in caplog.text


def test_pytest_names_a_missed_fault_of_a_passing_test(plan, pytester):
    test = f"""from check import bank
from gossamer.sim import Plan
def test_replay():
    plan = Plan.decode({plan.encode()!r})
    assert bank.run(plan.seed, plan=plan).error is None
"""
    pytester.makepyfile(bank=GONE, check=TEST, test_replay=test)
    result = pytester.runpytest_subprocess("-p", "gossamer.pytest_plugin")
    result.assert_outcomes(passed=1)
    result.stdout.fnmatch_lines([f"*{plan.faults[0].name} did not strike*"])


def test_the_command_writes_the_results_of_the_run_that_fails(plan):
    Path("bank.py").write_text(MOVED)
    run = sim("replay", "bank.json", "--json", "--trace", "trace.txt", "--report", "report.html")
    assert run.returncode == 1 and json.loads(run.stdout)["held"] is False
    assert "crash" in Path("trace.txt").read_text() or "kill" in Path("trace.txt").read_text()
    assert "bank.py:8 in transfer" in Path("report.html").read_text()


@pytest.mark.parametrize("command", [["replay"], ["replay", "--json"], ["shrink"]], ids=" ".join)
def test_each_command_names_a_missed_fault(plan, command):
    Path("bank.py").write_text(GONE)
    run = sim(*command, "bank.json")
    assert run.returncode == (2 if "shrink" in command else 0)
    assert f"{plan.faults[0].name} did not strike" in (run.stdout if "--json" in command else run.stderr)


def test_the_second_run_of_the_command_has_fresh_globals(plan):
    Path("bank.py").write_text(FIXED)
    Path("ledger.py").write_text("runs = []")
    Path("check.py").write_text(TEST + "    import ledger\n    ledger.runs.append(1)\n    assert ledger.runs == [1]\n")
    run = sim("replay", "bank.json")
    assert run.returncode == 0 and "by the text" in run.stderr, run.stderr


def test_shrink_continues_after_an_edit(plan):
    Path("bank.py").write_text(MOVED)
    assert sim("shrink", "bank.json", "--out", "small.json", "--runs", "10").returncode == 0
    run = sim("replay", "small.json")
    assert run.returncode == 1 and "the same run to the byte" in run.stdout
