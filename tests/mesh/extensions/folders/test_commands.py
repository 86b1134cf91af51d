"""``gossamer folder`` and ``gossamer run --folder``, in real processes."""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
from contextlib import ExitStack

import pytest

from tests.lan.lan import NEVER_S, eventually
from tests.mesh.extensions.folders.machines import Machine
from tests.sim.scenarios.folders import read_files, write_files
from tests.test_docs import blocks

pytestmark = [pytest.mark.posix, pytest.mark.slow, pytest.mark.timeout(900)]

RUN = "run worker.py --folder code"
WORKER = """
import multiprocessing, os
from concurrent.futures import ProcessPoolExecutor
from gossamer import Agent
import helper

agent = Agent("worker")
pool = ProcessPoolExecutor(1, multiprocessing.get_context({method!r}))

def compute():
    return [helper.ANSWER, os.getpid()]

@agent.capability("answer")
def answer() -> list:
    return [*pool.submit(compute).result(), os.getpid()]
"""


@pytest.fixture
def machines(tmp_path):
    with ExitStack() as cleanup:
        yield Machine(tmp_path / "desk", cleanup), Machine(tmp_path / "attic", cleanup)


def push(machine, helper, code=0, method="fork", more="", options=""):
    worker = WORKER.format(method=method) + more
    write_files(machine.home / "code", {"worker.py": worker.encode(), "helper.py": helper.encode()})
    return machine.run(f"folder push code code {options}", code)


def answer(machine):
    """With the process of the pool, and that of the node."""
    return json.loads(machine.run("call answer --json"))


def has_ended(node_pid):
    """Whether no process of that node's group runs."""
    rows = map(str.split, subprocess.check_output(["ps", "-Ao", "pgid=,stat="], text=True).splitlines())
    return all(state.startswith("Z") for group, state in rows if int(group) == node_pid)


def test_a_pull_obeys_the_umask_of_the_command_and_not_that_of_the_node(machines):
    desk, _ = machines
    desk.start()
    write_files(desk.home / "site", {"a/b/index": b"public"})
    desk.run("folder push site site")
    (desk.home / "copy").mkdir()
    umask = os.umask(0o077)
    try:
        desk.run("folder pull site copy")
    finally:
        os.umask(umask)
    modes = [(desk.home / "copy" / path).stat().st_mode & 0o777 for path in ("a", "a/b", "a/b/index")]
    assert modes == [0o700, 0o700, 0o600]


def test_push_follow_list_and_delete(machines):
    desk, attic = machines
    desk.start()
    node = attic.start(join=desk)
    assert "no online member knows" in attic.run("folder pull site nowhere", 1)
    assert not (attic.home / "nowhere").exists()
    follower = attic.spawn("folder pull site copy --follow", "waiting for a push")
    write_files(desk.home / "site", {"\x1b.env": b"x"})
    assert "no file to push" in desk.run("folder push site site", 1)
    write_files(desk.home / "site", {"a": b"1"})
    printed = desk.run("folder push site site --exclude privat", warns=True)
    assert "--exclude 'privat' matches nothing" in printed
    assert "skipped (secret): " in printed and "\x1b" not in printed
    eventually(lambda: read_files(attic.home / "copy") == {"a": b"1"}, within_s=30)
    assert "another command is pulling" in attic.run("folder pull site copy", 1)

    node.kill()
    node.wait()
    write_files(desk.home / "site", {"a": b"2"})
    version = json.loads(desk.run("folder push site site --json"))["version"]
    assert "--offline" in desk.run("folder pull site own", 1)
    assert not (desk.home / "own").exists()
    assert version in desk.run("folder pull site own --offline")
    attic.start(join=desk)
    eventually(lambda: read_files(attic.home / "copy") == {"a": b"2"}, within_s=30)
    follower.terminate()
    follower.wait()
    write_files(attic.home / "copy", {"a": b"3"})
    assert "a was left as it is" in attic.run("folder pull site copy", 1)
    desk.run("folder delete site --dry-run")
    assert version in attic.run("folder list")
    desk.run("folder delete site")
    assert json.loads(attic.run("folder list --json")) == []


@pytest.mark.parametrize("method", ["fork", "forkserver", "spawn"])
def test_pools_run_the_new_code_and_none_is_left(machines, method):
    desk, _ = machines
    write_files(desk.home, {"helper.py": b"ANSWER = 'local'", "worker.py": b"raise SystemExit"})
    runner = desk.start(RUN)
    push(desk, "ANSWER = 1", method=method)
    one, _, first = answer(desk)
    assert not has_ended(first)
    assert "desk: runs code@" in push(desk, "ANSWER = 2", method=method)
    two, _, second = answer(desk)
    starts = desk.log.count("ready: ")
    os.kill(second, signal.SIGKILL)
    eventually(lambda: desk.log.count("ready: ") > starts, within_s=30)
    again, _, third = answer(desk)
    assert (one, two, again) == (1, 2, 2)
    assert len([*desk.home.glob("state/**/helper.py")]) == 1
    runner.kill()
    eventually(lambda: all(map(has_ended, (first, second, third))), within_s=30)


def test_a_runner_keeps_its_last_good_version(machines):
    desk, attic = machines
    node = desk.start()
    runner = attic.start(RUN, join=desk)
    assert "attic: failed: SyntaxError" in push(desk, "ANSWER =", 1)
    push(desk, "ANSWER = 1")
    before = answer(desk)
    push(desk, "ANSWER = 1")
    assert answer(desk) == before, "an unchanged push restarts nothing"
    hook = "@agent.on_start\nasync def start():\n    raise ValueError('no database')"
    assert "no database" in push(desk, "ANSWER = 2", 1, more=hook)
    assert "no database" in push(desk, "ANSWER = 2", 1, more=hook.replace("on_start", "warmup"))
    endless = "import asyncio\n@agent.warmup\nasync def warm():\n    await asyncio.Future()"
    starts = attic.log.count("ready: ")
    assert "in time" in push(desk, "ANSWER = 2", 1, more=endless, options="--timeout 1")
    eventually(lambda: attic.log.count("ready: ") > starts and "not ready" in desk.run("agents"), within_s=30)
    assert "exit code 0" in push(desk, "import os; os._exit(0)", 1)
    printed = push(desk, "ANSWER = open('installed').read()", 1)
    assert "keeps code@" in printed and "(helper.py, line 1)" in printed
    assert answer(desk)[0] == 1
    (attic.home / "installed").write_text("now")
    desk.run("folder push code code")
    assert answer(desk)[0] == "now"

    node.kill()
    attic.run("leave")
    assert runner.wait(NEVER_S) == 0
    runner = attic.start(RUN)
    assert answer(attic)[0] == "now"
    runner.terminate()
    assert runner.wait(NEVER_S) == 0


def test_a_restart_loads_the_environment_again_and_reports_a_failure(machines):
    desk, _ = machines
    # Only the last push may end the failures. A retry by the runner would stop the node that this push is using.
    desk.change_commands(
        "from gossamer.mesh.extensions.folders.cli import supervisor\nsupervisor.PAUSES_S = (0.0, 1e6)"
    )
    desk.start(RUN)
    installed = desk.home / "installed"
    installed.write_text("old")
    assert "not restarted" not in push(desk, "ANSWER = open('installed').read()")
    installed.write_text("new")
    assert "not restarted" not in desk.run("folder push code code --restart")
    assert answer(desk)[0] == "new"
    installed.unlink()
    assert "unchanged, not restarted" in desk.run("folder push code code")
    assert "FileNotFoundError" in desk.run("folder push code code --restart", 1)
    assert "starting it again in 1e+06 s" in desk.log
    installed.write_text("repaired")
    desk.run("folder push code code --restart")
    assert answer(desk)[0] == "repaired"


def test_a_restored_runner_has_its_folder(machines):
    desk, _ = machines
    runner = desk.start(RUN)
    push(desk, "ANSWER = 1")
    desk.run("backup mesh.backup --all")
    desk.run("leave")
    runner.wait(NEVER_S)
    shutil.rmtree(desk.home / "state")
    desk.start(f"{RUN} --restore mesh.backup")
    eventually(lambda: "running worker.py" in desk.log, within_s=30)
    assert answer(desk)[0] == 1


def test_with_invitations_only_an_administrators_push_runs(machines):
    desk, attic = machines
    desk.run("admin create --key admin.key")
    for machine, role in ((desk, "admin"), (attic, "writer")):
        (machine.home / "invite").write_text(desk.run(f"invite {machine.home.name} --key admin.key --role {role}"))
        machine.admission = "--invite invite"
    desk.start()
    attic.start(RUN, join=desk)
    push(desk, "ANSWER = 1")
    assert "only an administrator's push runs" in push(attic, "ANSWER = 2", 1)
    before = answer(desk)
    assert before[0] == 1
    assert "only an administrator's push runs" in push(attic, "ANSWER = 1", 1, options="--restart")
    assert answer(desk) == before
    push(desk, "ANSWER = 2")
    assert answer(desk)[0] == 2


def test_beside_the_machines_node_a_runner_is_a_further_member(machines):
    desk, attic = machines
    desk.start()
    desk.spawn("pair", "--pair ")
    code = desk.log.partition("--pair ")[2].split()[0]
    attic.spawn(f"up attic --pair {code} --no-discovery --listen {attic.address} --join {desk.address}", "ready: ")
    attic.spawn(RUN, "ready: ")
    eventually(lambda: "attic-run-code" in desk.run("members"), within_s=30)
    for number in (1, 2):
        assert "attic-run-code: runs" in push(desk, f"ANSWER = {number}")
        assert answer(desk)[0] == number
    assert len(json.loads(desk.run("members --json"))) == 3


@pytest.mark.parametrize(
    ("command", "words"),
    [
        (RUN, "needs a mesh with a secret"),
        (f"{RUN} --open --no-discovery --listen 127.0.0.1:0", "needs a mesh with a secret"),
        (f"{RUN} --reload", "cannot be combined"),
        ("run ../worker.py --folder code", "inside the folder"),
        ("run crew.toml --folder code", "cannot run a crew"),
        ("run worker.py --folder ../code", "a folder's name"),
    ],
)
def test_a_runner_refuses_to_start(machines, command, words):
    assert words in machines[0].run(command, 2)


ENDLESS_OR_CRASHING = b"""
import os, signal, sys
if __name__ == "__main__":
    match sys.stdin.read():
        case "endless":
            os.mkdir(f"running-{os.getpid()}")
            signal.pause()
        case "crash":
            os.kill(os.getpid(), signal.SIGKILL)
    print(7)
"""


def test_the_guides_service_fails_only_a_crashed_item_and_ends_a_cancelled_one(machines):
    desk, _ = machines
    (worker,) = [text for _, text in blocks("docs/guides/services.md") if text.startswith("# code/worker.py")]
    worker = worker.replace("os.cpu_count()", "2")
    write_files(desk.home / "code", {"worker.py": worker.encode(), "analysis.py": ENDLESS_OR_CRASHING})
    desk.start(RUN)
    desk.run("folder push code code")

    def call(text):
        (desk.home / "input").write_text(text)
        return f"call analyse --timeout 600 ref={desk.run('blob put input')}"

    caller = desk.spawn(call("endless"), until="")
    (marker,), _ = eventually(lambda: [*desk.home.glob("running-*")], within_s=30)

    def endless_item_runs():
        return subprocess.run(["ps", "-p", marker.name.removeprefix("running-")], capture_output=True).returncode == 0

    assert "exited with status -9" in desk.run(call("crash"), 1)
    assert endless_item_runs()
    caller.send_signal(signal.SIGINT)
    eventually(lambda: not endless_item_runs(), within_s=30)
    assert int(desk.run(call("healthy"))) == 7


def test_a_push_fails_until_the_user_has_decided_about_each_unclear_file(machines):
    desk, _ = machines
    desk.start()
    files = {"a": b"1", ".htaccess": b"2", "settings.py": b"TOKEN = 'abcde-fg234-klmno-pqrst-uvwxy-q'"}
    write_files(desk.home / "site", {**files, ".private\x1b": b"3"})
    printed = desk.run("folder push site site", 1)
    assert "'.htaccess' (hidden)" in printed and "'settings.py' (contains a token" in printed and "\x1b" not in printed
    assert "no online member knows" in desk.run("folder pull site copy", 1)
    desk.run("folder push site site --include .htaccess --include *.py --exclude .private*")
    desk.run("folder pull site copy")
    assert {name: (desk.home / "copy" / name).read_bytes() for name in files} == files
