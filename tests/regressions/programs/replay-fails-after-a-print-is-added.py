"""A bank debits and credits in two transactions. After an added `print`, the replay must still find that bug."""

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
    return subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)


Path("bank.py").write_text(BANK)
Path("test_bank.py").write_text(TEST)
sim("swarm", "test_bank.py", "--seeds", "40", "--jobs", "1", "--check", "0", "--report", "bank.html")
(file,) = map(str, Path().glob("*.replay.json"))
assert sim("replay", file).returncode == 1
Path("bank.py").write_text(BANK.replace("def transfer():\n", "def transfer():\n    print('transfer')\n"))
after = sim("replay", file)
if after.returncode != 1:
    sys.exit("after one added print, the replay says that the run passes")
