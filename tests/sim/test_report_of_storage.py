"""The report explains an app with files and a database."""

import html
import re

import pytest

from gossamer.sim import Plan
from gossamer.sim.scenario import find
from gossamer.sim.tools.record import Recorder
from gossamer.sim.tools.report import data_of, page
from gossamer.sim.tools.shrink import Shrinker
from tests.sim.test_report import CHROMIUM, browsed
from tests.sim.test_report_of_app import rows

MARKUP = "</script><img src=x>"
SCENARIOS = f"""
import sqlite3, time
from contextlib import closing
from pathlib import Path
from gossamer.sim import Nemesis, draw_plan, scenario
FOUND = []
def shop():
    FOUND.extend(path.read_text() for path in Path().glob("receipt"))
    db = sqlite3.connect("shop.db")
    db.execute("CREATE TABLE IF NOT EXISTS receipt (text)")
    while True:
        time.sleep(1)
        Path("receipt").write_text("{MARKUP}")
        db.execute("INSERT INTO receipt VALUES (?)", ["{MARKUP}"])
        db.commit()

@scenario
def receipts(world):
    host = world.host("shop", shop)
    Nemesis(world, draw_plan(world, 5, ["crash", "pause"])).run(5)

@scenario
def empty_receipt(world):
    FOUND.clear()
    world.host("shop", shop)
    nemesis = Nemesis(world, draw_plan(world, 5, ["kill"]))
    nemesis.run(5)
    nemesis.end()
    wanted = "{MARKUP}"
    assert min(FOUND, default=wanted) == wanted

@scenario
def cut(world):
    host = world.host("shop", shop)
    world.run_for(1.5)
    host.crash("lost")
"""


@pytest.fixture
def file(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "shop.py").write_text(SCENARIOS)
    return "shop.py"


def recorded(told, plan):
    recorder = Recorder()
    return data_of(told, told.run(plan.seed, plan=plan, recorder=recorder), recorder, "")


@pytest.fixture
def shrunk(file):
    told = find(f"{file}::empty_receipt")
    seed = next(seed for seed in range(100) if told.run(seed).error)
    return recorded(told, Plan.decode(Shrinker(told, Plan(seed=seed)).run().plan.encode()))


def test_statements_writes_and_losses_are_listed_with_their_lines(file):
    assert rows(recorded(find(f"{file}::cut"), Plan()))[1:] == [
        "sql shop CREATE TABLE IF NOT EXISTS receipt (text) · shop.py:10",
        "file shop truncate receipt · shop.py:13",
        f"file shop write 20 bytes to receipt: {MARKUP.encode()!r} · shop.py:13",
        "sql shop BEGIN · shop.py:14",
        f"sql shop INSERT INTO receipt VALUES ('{MARKUP}') · shop.py:14",
        "sql shop COMMIT · shop.py:15",
        "crash shop crash shop, while it waited at shop.py:12 in shop",
        "loss shop receipt has its old content, because it was not synced",
        "loss shop the creation of receipt is undone, because its folder was not synced",
    ]


def test_recording_does_not_change_the_run(file):
    told = find(f"{file}::receipts")
    assert all(recorded(told, Plan(seed=seed))["hash"] == told.run(seed).trace_hash for seed in range(8))


def test_it_has_the_failing_line_with_its_values_and_opens_at_the_kept_fault(shrunk):
    broke = shrunk["broke"]
    assert broke["what"] == "AssertionError: assert min(FOUND, default=wanted) == wanted"
    assert {("min(FOUND, default=wanted)", "''"), ("wanted", repr(MARKUP))} <= {*broke["line"]["values"]}
    (kept,) = broke["kept"]
    assert kept == broke["cause"] | {"source": f'Path("receipt").write_text("{MARKUP}")'}
    assert f"kill shop kill shop after truncate at shop.py:13 in shop: {kept['source']}" in rows(shrunk)


@pytest.mark.slow
@pytest.mark.skipif(CHROMIUM is None, reason="no chromium here to open the page with")
def test_a_browser_shows_source_and_values_as_text(shrunk, tmp_path):
    (tmp_path / "run.html").write_text(page(shrunk), encoding="utf-8")
    shown = re.sub(r"<script.*?</script>", "", browsed((tmp_path / "run.html").as_uri(), tmp_path), flags=re.S)
    assert f"<dt>wanted</dt><dd>'{html.escape(MARKUP)}'</dd>" in shown
    assert f'<div id="time">{shrunk["broke"]["cause"]["at"] / 1e6:.6f} s</div>' in shown
    assert "<img" not in re.sub(r'title="[^"]*"', "", shown)
