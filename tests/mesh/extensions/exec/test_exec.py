"""``gossamer exec`` with real nodes."""

import json
import os
import signal
import stat
import sys

import pytest

from tests.lan.lan import eventually
from tests.mesh.extensions.exec.lab import LINGERING, require_end, started_pids

pytestmark = [pytest.mark.posix, pytest.mark.skipif(sys.platform != "linux", reason="it reads /proc")]


def test_it_runs_once_where_it_is_allowed_and_no_shell_reads_its_arguments(desk, nodes):
    word = "$(echo no); \x1b[31m* -- --help"
    lines, errors = desk.type("exec", "--", "sh", "-c", 'ls -A; echo "$1"; printf "\\377\\r\\nend" >&2', "sh", word)
    assert lines == [f"{name}: $(echo no); \\x1b[31m* -- --help" for name in ("h0", "h1")]
    assert sorted(errors.splitlines()) == ["h0: \\xff", "h0: end", "h1: \\xff", "h1: end"]
    entries = [json.loads(line) for line in nodes.hosts[1].run("audit", "export").stdout.splitlines()]
    assert sum("command.started" in str(entry) and "ls -A" in str(entry) for entry in entries) == 1
    rows = {row["name"]: row for row in json.loads(desk.type("members", "--json", "--health")[0][0])}
    assert {name: row["allows_exec"] for name, row in rows.items()} == {"h0": True, "h1": True, "h2": False}
    assert all(row["free_bytes"] > 0 and row["load"] >= 0 for row in rows.values())


def test_files_go_there_and_back_with_their_modes_and_times(desk):
    large = os.urandom(700_000)
    desk.save("data/large", large, 0o600)
    desk.save(os.fsdecode(b"data/\xff"), "")
    os.utime(desk.folder / "data/large", (1e9, 1e9))
    desk.script("job.sh", "umask 77; mkdir results; cp -p data/* results; echo $1 > note; touch unwanted; exit $1")
    words = ("--send", "job.sh", "--send", "data", "--collect", "res*", "--collect", "note", "--to", "got")
    desk.type("exec", *words, "--", "./job.sh", "0")
    lines, _ = desk.type("exec", "--on", "h1", "--json", *words, "--", "./job.sh", "3", code=1)
    problem = f"its files are in {desk.folder}/got/h1~1, since {desk.folder}/got/h1/note may be a better result"
    assert [*map(json.loads, lines)] == [{"machine": "h1", "status": 3, "problem": problem}]
    for name, note in (("h0", b"0\n"), ("h1", b"0\n"), ("h1~1", b"3\n")):
        assert desk.files(f"got/{name}") == {"note": note, "results/large": large, os.fsdecode(b"results/\xff"): b""}
        status = (desk.folder / "got" / name / "results/large").stat()
        assert (stat.S_IMODE(status.st_mode), status.st_mtime) == (0o600, 1e9)
    assert sorted(path.name for path in (desk.folder / "got").iterdir()) == [".gossamer-exec", "h0", "h1", "h1~1"]


@pytest.mark.parametrize("mine", ["file", "edit", "directory", "link"])
def test_a_collected_file_replaces_nothing_of_the_user(desk, mine):
    def collect(text, code=0):
        job = f"echo {text} > a.csv; mkdir b; echo {text} > b/c.csv"
        return desk.type("exec", "--on", "h1", "--collect", "*", "--to", "got", "--", "sh", "-c", job, code=code)[1]

    if mine == "edit":
        collect("first")
    if mine == "link":
        desk.save("got/h1/other/c.csv", "mine")
        (desk.folder / "got/h1/b").symlink_to("other")
    else:
        desk.save("got/h1/b/c.csv/note" if mine == "directory" else "got/h1/b/c.csv", "mine")
    before = desk.files("got/h1")
    for number in (1, 2):
        assert f"its files are in {desk.folder}/got/h1~{number}, since" in collect(number, code=1)
    assert desk.files("got/h1") == before
    assert desk.files("got/h1~1") == {"a.csv": b"1\n", "b/c.csv": b"1\n"}
    assert desk.files("got/h1~2") == {"a.csv": b"2\n", "b/c.csv": b"2\n"}
    assert mine != "link" or (desk.folder / "got/h1/b").is_symlink()


def test_a_run_replaces_the_files_of_all_earlier_runs_and_equal_ones(desk):
    desk.save("got/h1/a", "same\n")
    for job in ("echo same > a", "echo 1 > b", "echo 2 | tee a b"):
        desk.type("exec", "--on", "h1", "--collect", "*", "--to", "got", "--", "sh", "-c", job)
    assert desk.files("got/h1") == {"a": b"2\n", "b": b"2\n"}


@pytest.mark.parametrize(
    ("words", "code", "cause"),
    [
        (["--on", "h1", "--on", "h2", "--", "{mark}"], 1, "h2 does not allow commands"),
        (["--on", "nobody", "--", "{mark}"], 1, "no member is called nobody"),
        (["--send", "missing", "--", "{mark}"], 2, "'missing' is no file"),
        (["--collect", "../*", "--to", "got", "--", "{mark}"], 2, "a pattern inside"),
        (["{mark}"], 2, "after --"),
        (["--collect", "*.csv", "--to", "got", "--", "true"], 1, "h1: no file matches *.csv"),
        (["--", "no-such-program"], 1, "h1: cannot run no-such-program"),
        (["--send", "crlf.sh", "--", "./crlf.sh"], 1, "Unix line ends"),
    ],
)
def test_a_failure_names_its_cause(desk, words, code, cause):
    desk.save("crlf.sh", "#!/bin/sh\r\ntrue\r\n", 0o755)
    mark = desk.folder / desk.script("mark.sh", f"touch {desk.folder}/ran")
    assert cause in desk.type("exec", *(word.format(mark=mark) for word in words), code=code)[1]
    assert not (desk.folder / "ran").exists()


@pytest.mark.parametrize("number", [signal.SIGINT, 9])
def test_the_end_of_the_command_line_ends_all_processes(desk, nodes, tmp_path, number):
    with desk.start("exec", "--", "sh", "-c", f"yes & {LINGERING}", "sh", str(tmp_path / "pids")) as process:
        pids = started_pids(tmp_path / "pids", 4)
        process.send_signal(number)
        process.communicate()
    require_end(pids)
    eventually(lambda: not [path for host in nodes.hosts for path in host.data.glob("exec/*")], 10)


def test_a_job_that_a_closed_pipe_ends_has_failed(desk):
    with desk.start("exec", "--", "yes") as process:
        process.stdout.close()
        assert process.stderr.read().startswith("gossamer: the job was ended, since its output was closed")
    assert process.returncode == 1


@pytest.mark.slow
def test_a_lost_caller_ends_all_processes_and_still_knows_an_offline_machine(desk, nodes, tmp_path):
    caller, machine, _ = nodes.hosts
    with desk.start("exec", "--", "sh", "-c", LINGERING, "sh", str(tmp_path / "pids")) as process:
        pids = started_pids(tmp_path / "pids", 4)
        caller.kill()
        process.communicate()
    assert process.returncode == 1
    require_end(pids)
    machine.leave()
    nodes.hosts[2].leave()
    caller.start()
    lines, errors = desk.type("exec", "--", "echo", "here", code=1)
    assert lines == ["h0: here"]
    assert errors == "gossamer: h1: it is offline, so the command has not run there\n"
    assert not [*caller.data.glob("exec/*")]
    nodes.start(hosts=nodes.hosts[1:])


@pytest.mark.slow
def test_a_command_may_stop_its_own_node(desk, nodes):
    stop_node = "kill $(cut -d ' ' -f 4 /proc/$PPID/stat); sleep 1; echo done"
    assert desk.type("exec", "--", "sh", "-c", stop_node)[0] == ["h0: done", "h1: done"]
    assert [host.process.wait() for host in nodes.hosts[:2]] == [0, 0]
    nodes.start(hosts=nodes.hosts[:2])
