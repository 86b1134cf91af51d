"""A replay still fails after a comment or a rename that moves no line. It exits with 0 once a fix removes the line."""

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
while True:
    time.sleep(0.5)
    transfer()
"""
TEST = """import sqlite3
from gossamer.sim import Nemesis, draw_plan, scenario
@scenario
def test_bank(world):
    bank = world.host("bank", "bank.py")
    world.host("other")
    nemesis = Nemesis(world, draw_plan(world, 4, ["crash", "kill"]))
    nemesis.run(4)
    nemesis.end()
    assert sqlite3.connect(bank.path("bank.db")).execute("SELECT sum(cents) FROM account").fetchone() == (1000,)
"""


def sim(*arguments):
    command = [sys.executable, "-m", "gossamer", "sim", *arguments]
    return subprocess.run(command, capture_output=True, check=False).returncode


Path("bank.py").write_text(BANK)
Path("test_bank.py").write_text(TEST)
sim("swarm", "test_bank.py", "--seeds", "40", "--jobs", "1", "--check", "0", "--report", "bank.html")
(file,) = map(str, Path().glob("*.replay.json"))
edits = {
    "comment": (BANK.replace("    transfer()\n", "    transfer()  # is this it?\n"), 1),
    "rename": (BANK.replace("db.execute", "bank.execute").replace("with db", "with bank").replace("db =", "bank ="), 1),
    "fix": (BANK.replace("""'a'")\n    with db:\n""", """'a'")\n"""), 0),
}
wrong = {}
for name, (text, expected) in edits.items():
    Path("bank.py").write_text(text)
    if (code := sim("replay", file)) != expected:
        wrong[name] = code
sys.exit(f"wrong exit codes of replay: {wrong}" if wrong else 0)
