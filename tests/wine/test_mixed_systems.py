"""Python for Windows beside that for Linux. `make test-windows` names the folder of the first in GOSSAMER_WINDOWS."""

import json
import os
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

pytestmark = pytest.mark.skipif("GOSSAMER_WINDOWS" not in os.environ, reason="`make test-windows` runs it")

ROOT = Path(__file__).parents[2]
LINUX = sys.executable
WINDOWS = str(Path(os.environ.get("GOSSAMER_WINDOWS", "")).resolve() / "bin/python")
TRACE = "from gossamer.sim.scenario import find; print(find('chaos').run(3).trace_hash)"


class Member:
    """A process of `member.py`. Calling it evaluates an expression there."""

    def __init__(self, python, *arguments):
        command = [python, "-m", "tests.wine.member", *arguments]
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        self.process = subprocess.Popen(command, cwd=ROOT, text=True, **pipes)

    def __call__(self, expression):
        print(expression, file=self.process.stdin, flush=True)
        answer = self.process.stdout.readline()
        assert answer, self.process.stderr.read()
        return json.loads(answer)

    def kill_while_writing(self):
        """Returns the numbers of the writes that it had flushed."""
        output, errors = self.process.communicate("write_until_killed(50)\n")
        assert abs(self.process.returncode) == 9, errors
        return set(map(int, output.split()))


@pytest.fixture(scope="module", autouse=True)
def wine_keeps_running():
    """Wine shuts down three seconds after its last process. No test should start one in that moment."""
    command = [WINDOWS, "-uc", "import sys; print(); sys.stdin.read()"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as process:
        process.stdout.readline()
        yield


@pytest.fixture
def start(tmp_path):
    def start_member(python, name, *addresses):
        member = Member(python, name, tmp_path / f"Grüße {name}", *addresses)
        cleanup.enter_context(member.process)
        cleanup.callback(member.process.kill)
        return member

    with ExitStack() as cleanup:
        yield start_member


def test_one_mesh_shares_state_calls_tasks_and_blobs(start):
    server = start(LINUX, "server")
    till = start(WINDOWS, "till", *server("node.addresses"))
    laptop = start(LINUX, "laptop", *till("node.addresses"))
    for member in (server, till, laptop):
        member("node.wait_for_members(3)")
        member("node.counter('n').increment()")
        member("node.space().confirm('all', None)")
    assert [member("node.counter('n').value") for member in (server, till, laptop)] == [3, 3, 3]

    for caller, callee, name, system in ((server, till, "till", "win32"), (till, laptop, "laptop", "linux")):
        task = caller(f"node.submit('work-of-{name}').id")
        caller(f"node.task('{task}').signal('continue', None)")
        assert caller(f"node.task('{task}').result()") == [system, system]
        assert caller(f"node.call('system-of-{name}')") == system
        blob = callee(f"str(node.blobs.put(content('{name}')))")
        assert caller(f"node.blobs.get('{blob}') == content('{name}')")


@pytest.mark.parametrize(
    ("before", "after"),
    [(WINDOWS, WINDOWS), (WINDOWS, LINUX), (LINUX, WINDOWS)],
    ids=["same", "to Linux", "to Windows"],
)
def test_the_directory_of_a_killed_node_has_all_that_was_flushed(start, before, after):
    first = start(before, "till")
    identity = first("node.id.hex()")
    began_on = first("system()")
    blob = first("str(node.blobs.put(content(1)))")
    task = first("node.submit('work-of-till').id")
    first("has_begun.wait()")
    flushed = first.kill_while_writing()
    assert len(flushed) > 50

    second = start(after, "till")
    assert second("node.id.hex()") == identity
    assert flushed <= set(second("node.map('flushed').value").values())
    assert second(f"node.blobs.get('{blob}') == content(1)")
    second(f"node.task('{task}').signal('continue', None)")
    assert second(f"node.task('{task}').result()") == [began_on, second("system()")]


def trace_of(python):
    done = subprocess.run([python, "-c", TRACE], cwd=ROOT, input="", capture_output=True, text=True)
    assert done.returncode == 0 and done.stdout.strip(), done.stderr
    return done.stdout


def test_a_seed_has_one_trace_on_both_systems():
    assert trace_of(WINDOWS) == trace_of(LINUX)
