"""A forked child opens the data directory of its parent's node, after other processes have used it."""

import json
import subprocess
import sys

import pytest

pytestmark = pytest.mark.posix

PROGRAM = """
import json, os, signal, subprocess, sys
from dataclasses import dataclass
from gossamer import Agent, Node

@dataclass
class Row:
    writer: str

agent = Agent("worker")

@agent.task("work")
async def work() -> None: ...

def open_node():
    return Node(data="data", discovery=False, listen="127.0.0.1:0")

def use(node, writer):
    signal.alarm(250)  # a failure must leave no process behind
    rows = node.table("rows", Row, index="writer")
    rows.update({f"{writer}-{number}": Row(writer) for number in range(1500)})
    node.space().flush()
    node.add(agent)
    task = node.submit("work")
    task.result()
    while not node.history(task.id):
        pass
    counts = node.sql("SELECT writer, count(*) AS rows FROM rows GROUP BY writer")
    return {"sql": {row["writer"]: row["rows"] for row in counts}, "rows": len(rows), "tasks": len(node.history())}

def run_and_end(writer):
    with open_node() as node:
        print(json.dumps(use(node, writer)), flush=True)
        if sys.argv[1] == "kill":
            os.kill(os.getpid(), signal.SIGKILL)
    os._exit(0)

def fork(writer):
    reading, writing = os.pipe()
    child = os.fork()
    if not child:
        os.read(reading, 1)
        run_and_end(writer)
    return child, writing

if sys.argv[2:]:
    run_and_end(sys.argv[2])
with open_node() as node:
    use(node, "parent")
    children = [fork(f"child{number}") for number in range(2)]
for number, (child, writing) in enumerate(children):
    subprocess.run([sys.executable, *sys.argv, f"other{number}"])
    os.write(writing, b"x")
    os.waitpid(child, 0)
run_and_end("last")
"""


@pytest.mark.parametrize("end", ["kill", "stop"])
def test_each_child_sees_all_earlier_commits_and_keeps_its_own(end, tmp_path):
    (tmp_path / "app.py").write_text(PROGRAM)
    command = [sys.executable, "-W", "ignore", "app.py", end]
    output = subprocess.run(command, cwd=tmp_path, stdout=subprocess.PIPE, text=True, check=False).stdout
    writers = ["parent", "other0", "child0", "other1", "child1", "last"]
    assert [json.loads(line) for line in output.splitlines()] == [
        {"sql": dict.fromkeys(writers[:count], 1500), "rows": 1500 * count, "tasks": count} for count in range(2, 7)
    ]
