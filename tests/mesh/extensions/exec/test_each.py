"""``gossamer each`` with real nodes."""

import json
import os
import signal
import sys
from collections import Counter

import pytest

from tests.lan.lan import eventually
from tests.mesh.extensions.exec.lab import lines_in

pytestmark = [pytest.mark.posix, pytest.mark.skipif(sys.platform != "linux", reason="it reads /proc")]


def test_a_second_run_repeats_only_what_has_failed_or_changed(desk, tmp_path):
    log = tmp_path / "log"
    job = f'echo "$1" | tr " " _ >> {log}; tr a-z A-Z < "$1" > upper; ! grep bad "$1" >&2'
    desk.script("job.sh", job)
    names = [desk.save(name, name) for name in ("a/one", "b/one", "a/$(x) y", "-n", "a/bad")]

    def run(*more, code=0):
        log.unlink(missing_ok=True)
        words = [f"./{name}" for name in names]
        _, errors = desk.type(
            "each", *words, "--send", "job.sh", "--to", "out", "--", "./job.sh", "{}", *more, code=code
        )
        return len(lines_in(log)), errors

    count, errors = run(code=1)
    assert count == 5
    assert "a/bad: a/bad\n" in errors
    assert errors.endswith("4 done, 1 failed; the same command continues with the other 1\nfailed: a/bad\n")
    assert desk.files("out") == {f"{name}/upper": name.upper().encode() for name in names[:4]}
    desk.save("a/bad", "good")
    desk.script("job.sh", job)
    assert run() == (1, "5 done (4 by an earlier run)\n")
    desk.save("b/one", "other")
    assert run()[0] == 1
    assert desk.files("out/b") == {"one/upper": b"OTHER"}
    assert run("--quality")[0] == 5
    desk.script("job.sh", job.replace("upper", "capitals"))
    assert run("--quality")[0] == 5
    assert desk.files("out/a/bad") == {"capitals": b"GOOD"}


def test_output_and_changed_inputs_are_results(desk):
    desk.save("album/kept", "kept")
    desk.save("album/edited", "old")
    desk.save("large", bytes(range(256)) * 1000)
    edit = 'if [ -d "$0" ]; then cp -p "$0/edited" t; printf new > "$0/edited"; touch -r t "$0/edited"; rm t; echo ok'
    lines, errors = desk.type("each", "album", "large", "--to", "out", "--", "sh", "-c", f'{edit}; else cat "$0"; fi')
    assert lines == ["ok"]
    assert "see out/large/stdout" in errors
    assert desk.files("out") == {
        "album/album/edited": b"new",
        "album/stdout": b"ok\n",
        "large/stdout": bytes(range(256)) * 1000,
    }


def test_all_offered_cores_work_at_once_and_no_more(desk, tmp_path):
    names = [desk.save(f"in/{number}", "") for number in range(6)]
    log = tmp_path / "log"
    job = f"echo begin >> {log}; until [ $(grep -c begin {log}) -ge 4 ]; do sleep 0.05; done; echo end >> {log}"
    lines, _ = desk.type("each", *names, "--json", "--to", "out", "--", "sh", "-c", job)
    assert min(Counter(json.loads(line)["machine"] for line in lines).values()) >= 2
    assert lines_in(log)[:5] == [*["begin"] * 4, "end"]


@pytest.mark.parametrize(
    ("words", "code", "cause"),
    [
        (["in/a", "--to", ".", "--", "true"], 1, "is no result of this input"),
        (["in/*.wav", "--to", "out", "--", "true"], 2, "is no file"),
        (["in", "in/a", "--to", "out", "--", "true"], 2, "is inside the input"),
        (["in/a", "in/b;c", "--to", "out", "--", "sh", "-c", "cat {}"], 2, "could become code"),
        (["../desk/in/a", "../desk/other/a", "--to", "out", "--", "true"], 2, "would both be called a"),
        (["in/a", "other/a", "--to", "out", "--", "no-such-program"], 1, "failed: in/a other/a"),
    ],
)
def test_a_failure_names_its_cause_and_touches_no_input(desk, words, code, cause):
    inputs = {desk.save(name, name): name.encode() for name in ("in/a", "in/b;c", "other/a")}
    assert cause in desk.type("each", *words, code=code)[1]
    assert desk.files(".") == inputs


def test_ctrl_c_leaves_only_whole_results(desk, tmp_path):
    names = [desk.save(f"in/{number}", "") for number in range(8)]
    log = tmp_path / "log"
    job = f'echo begun > part; echo "$0" >> {log}; [ "$0" = in/0 -o -e {tmp_path}/go ] || sleep 600; echo whole > part'
    words = ("each", *names, "--to", "out", "--", "sh", "-c", job)
    with desk.start(*words) as process:
        eventually(lambda: len(lines_in(log)) == 5, 10)
        process.send_signal(signal.SIGINT)
        process.communicate()
    assert process.returncode == 130
    eventually(lambda: not [*desk.folder.glob("out/.gossamer-each/partial/*")], 10)
    assert desk.files("out") == {"in/0/part": b"whole\n"}
    (tmp_path / "go").touch()
    desk.type(*words)
    assert desk.files("out") == {f"{name}/part": b"whole\n" for name in names}
    assert lines_in(log).count("in/0") == 1


def test_a_second_run_notices_a_swapped_input_or_a_missing_result_and_keeps_other_files(desk):
    for name in ("frame", "other"):
        desk.save(name, name)
        os.utime(desk.folder / name, (1e9, 1e9))
    words = ("each", "frame", "--to", "out", "--", "sh", "-c", 'mkdir d; grep . "$0" > "d/$(cat "$0")"')
    desk.type(*words)
    desk.save("out/frame/d/notes", "mine")
    (desk.folder / "other").replace(desk.folder / "frame")
    for _ in range(2):
        desk.type(*words)
        assert desk.files("out/frame/d") == {"other": b"other\n", "notes": b"mine"}
        (desk.folder / "out/frame/d/other").unlink()
    desk.save("frame", "")
    assert "out/frame still has its earlier result" in desk.type(*words, code=1)[1]


def test_a_machine_on_which_all_fails_gets_few_inputs(desk, tmp_path):
    names = [desk.save(f"in/{number}", "") for number in range(20)]
    log = tmp_path / "log"
    log.touch()
    wait = f"until [ $(wc -l < {log}) -ge 3 ]; do sleep 0.05; done"
    job = f"case $PWD in */h1/exec/*) echo >> {log}; exit 1 ;; esac; {wait}"
    _, errors = desk.type("each", *names, "--to", "out", "--", "sh", "-c", job, code=1)
    assert "h1: 3 inputs in a row have failed there" in errors
    assert errors.count("has failed on h1") <= 6


def test_another_command_neither_removes_nor_outlives_the_files_of_an_earlier_one(desk):
    def run(script, code=0):
        return desk.type("each", "song", "--to", "out", "--", "sh", "-c", script, code=code)[1]

    desk.save("song", "")
    run("echo 1 | tee mp3")
    run("echo 2 > mp3")
    assert "out/song/mp3 was made by another command" in run("echo 3 > ogg", code=1)
    assert desk.files("out") == {"song/mp3": b"2\n"}
    (desk.folder / "out/song/mp3").unlink()
    run("echo 3 > ogg")
    assert desk.files("out") == {"song/ogg": b"3\n"}


@pytest.mark.parametrize("own", ["draft", "report"])
def test_no_run_replaces_a_file_that_the_user_has_written(desk, own):
    desk.type("each", desk.save("a", "text"), "--to", "out", "--", "cp", "{}", "draft")
    desk.save(f"out/a/{own}", "by hand")
    before = desk.files("out")
    assert "which you have written" in desk.type("each", "a", "--to", "out", "--", "cp", "{}", "report", code=1)[1]
    assert desk.files("out") == before


def test_a_process_that_outlives_the_command_finishes_its_file(desk):
    job = "(sleep 0.3; echo whole > late) & setsid sleep 600 > /dev/null 2>&1 &"
    desk.type("each", desk.save("a", ""), "--to", "out", "--", "sh", "-c", job)
    assert desk.files("out") == {"a/late": b"whole\n"}


@pytest.mark.slow
@pytest.mark.parametrize("output", ["", "> /dev/null 2>&1"])
def test_a_process_that_has_to_be_ended_leaves_no_result(desk, output):
    job = f"(echo part > late; sleep 600) {output} &"
    _, errors = desk.type("each", desk.save("a", ""), "--to", "out", "--", "sh", "-c", job, code=1)
    assert "may be incomplete" in errors
    assert desk.files("out") == {}
    assert "has left processes running" in desk.type("exec", "--", "sh", "-c", job, code=1)[1]


def test_a_background_job_finishes_its_file_and_a_daemon_is_ended(desk):
    job = "(echo a; sleep 0.5; echo b) > late 2>&1 & setsid sleep 600 > /dev/null 2>&1 &"
    desk.type("each", desk.save("a", ""), "--to", "out", "--", "sh", "-c", job)
    assert desk.files("out") == {"a/late": b"a\nb\n"}
    assert "has left processes running" in desk.type("exec", "--", "sh", "-c", job)[1]


@pytest.mark.parametrize("umask", [0o077, 0o027])
@pytest.mark.parametrize(
    "job", [("each", "in/one"), ("exec", "--on", "h1", "--collect", "*/*/*")], ids=["each", "exec"]
)
def test_results_get_the_umask_of_the_command_and_not_that_of_the_node(desk, job, umask):
    desk.save("in/one", "salary")
    with desk.start(*job, "--to", "new/out", "--", "sh", "-c", "mkdir -p a/b; date | tee a/b/c", umask=umask) as run:
        run.communicate()
    assert run.returncode == 0
    paths = [path for path in desk.folder.glob("new/**/*") if not path.parent.name.startswith(".gossamer-")]
    assert "c" in {path.name for path in paths}
    for path in (desk.folder / "new", *paths):
        assert path.stat().st_mode & 0o777 == (0o777 if path.is_dir() else 0o666) & ~umask, path
