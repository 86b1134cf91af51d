"""A replay file as 0.7 writes it still reproduces its failure, and passes with status 0 once the bug is fixed."""

import json
import subprocess
import sys
from pathlib import Path

BANK = """import sqlite3, time
db = sqlite3.connect("bank.db")
with db:
    db.execute("CREATE TABLE IF NOT EXISTS account (name PRIMARY KEY, cents)")
    db.execute("INSERT OR IGNORE INTO account VALUES ('a', 500), ('b', 500)")
def transfer():
    with db:
        db.execute("UPDATE account SET cents = cents - 1 WHERE name = 'a'")
    with db:
        db.execute("UPDATE account SET cents = cents + 1 WHERE name = 'b'")
def main():
    while True:
        time.sleep(0.5)
        transfer()
"""
Path("test_bank.py").write_text("""import sqlite3
from gossamer.sim import Nemesis, draw_plan, scenario
@scenario
def test_bank(world):
    bank = world.host("bank", "bank:main")
    world.host("other")
    nemesis = Nemesis(world, draw_plan(world, 4))
    nemesis.run(4)
    nemesis.end()
    assert sqlite3.connect(bank.path("bank.db")).execute("SELECT sum(cents) FROM account").fetchone() == (1000,)
""")
parameters = ["bank", "at an await", "after the commit in main+3>transfer+1", 0.0625]
fault = {
    "name": "crash.aimed.1",
    "kind": "crash",
    "begin_s": 0.0,
    "length_s": 10.0,
    "parameters": parameters,
    "draw": 1,
}
plan = {"format": "gossamer replay 1", "scenario": "test_bank.py::bank", "seed": 2, "faults": [fault]}
Path("bank.json").write_text(json.dumps(plan))
fixed = BANK.replace("""'a'")\n    with db:\n""", """'a'")\n""")
for text, status in ((BANK, 1), (fixed, 0)):
    Path("bank.py").write_text(text)
    command = [sys.executable, "-B", "-m", "gossamer", "sim", "replay", "bank.json"]
    run = subprocess.run(command, capture_output=True, text=True, check=False)
    assert run.returncode == status and "crash.aimed.1" in run.stdout, run
