"""Which files of a directory a push sends."""

from __future__ import annotations

import os
import shutil
import subprocess

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossamer.mesh.extensions.folders.errors import FolderError
from gossamer.mesh.extensions.folders.source import scan
from gossamer.sim.extensions.folders.scenarios.folders import write_files

TOKEN = "abcde-fg234-klmno-pqrst-uvwxy-q"
PATHS = ["a.log", "b", "a/a.log", "a/b/a", "a/b/c.txt", "c/a/b", "c/b/a/b.log"]
NAMES = st.lists(st.sampled_from(["a", "b", "*", "**", "?", "*.log", "[ac]"]), min_size=1, max_size=3).map("/".join)
SLASH = st.sampled_from(["", "/"])


def sent(found) -> set[str]:
    return {entry.path for entry in found.entries if not entry.is_directory}


@pytest.fixture(scope="module")
def repository(tmp_path_factory):
    if shutil.which("git") is None:
        pytest.skip("needs git")
    root = tmp_path_factory.mktemp("repository")
    write_files(root, dict.fromkeys(PATHS, b"x"))
    subprocess.run(["git", "init", "-q"], cwd=root, check=True)
    return root


@pytest.mark.posix
@given(patterns=st.lists(st.tuples(SLASH, NAMES, SLASH).map("".join), min_size=1, max_size=2))
def test_patterns_exclude_what_git_ignores(repository, patterns):
    command = ["git", "ls-files", "--others", *(f"--exclude={pattern}" for pattern in patterns)]
    listed = subprocess.check_output(command, cwd=repository, text=True)
    assert sent(scan(repository, exclude=patterns)) == {*listed.split()}


@pytest.mark.parametrize("pattern", ["code/out", "code/out/", "./code/out/*.log", "{}/code/out/a.log"])
def test_a_path_from_the_working_directory_is_refused_with_its_pattern(tmp_path, monkeypatch, pattern):
    write_files(tmp_path, {"code/main.py": b"", "code/out/a.log": b""})
    monkeypatch.chdir(tmp_path)
    with pytest.raises(FolderError, match="matches nothing") as refused:
        scan(tmp_path / "code", exclude=[pattern.format(tmp_path)])
    advised = str(refused.value).split("'")[-2]
    assert sent(scan(tmp_path / "code", exclude=[advised, "code/absent", "*.tmp"])) == {"main.py"}


def test_a_directory_stays_when_all_its_files_are_excluded(tmp_path):
    write_files(tmp_path, {"logs/a.log": b""})
    [entry] = scan(tmp_path, exclude=["*.log"]).entries
    assert (entry.path, entry.is_directory) == ("logs", True)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize(
    ("line", "count"), [("{}", 1), ("{} kim\n", 2), ("# staff\r\n\r\n {}\tzoë sales # new\r\n", 1), ("{} kim\n", 999)]
)
def test_a_token_file_is_skipped(tmp_path, line, count, encoding):
    write_files(tmp_path, {"users": (line.format(TOKEN) * count).encode(encoding)})
    found = scan(tmp_path)
    assert (sent(found), found.skipped) == (set(), {"users": "secret"})


@pytest.mark.parametrize(
    ("text", "warns"),
    [
        (f"TOKEN = {TOKEN!r}", True),
        (f"# {TOKEN}", True),
        (f"{TOKEN} kim\nprint(1)", True),
        (f"gossamer up --invite gossamer-invite-{'a' * 60}", True),
        (f"AGE-SECRET-KEY-1{'Q' * 58}", True),
        ("/news/seven-small-sheep-graze-under-a-tree", False),
        ("eleven-small-sheep-graze-under-a", False),
        ("# a comment", False),
        ("", False),
    ],
)
def test_other_files_are_sent_with_a_warning_about_credentials(tmp_path, text, warns):
    write_files(tmp_path, {"settings": text.encode()})
    found = scan(tmp_path)
    assert sent(found) == {"settings"}
    assert bool(found.with_credentials) == warns


@pytest.mark.posix
def test_only_links_to_ordinary_files_are_followed(tmp_path):
    secrets = dict.fromkeys(["phrase", "a.key", ".netrc", "node/node.key", "node/state.db"], b"x")
    write_files(tmp_path, {**secrets, "users": TOKEN.encode(), ".cache/1": b"model", "code/a": b""})
    os.mkfifo(tmp_path / "pipe")
    root = tmp_path / "code"
    for number, target in enumerate(["code/0", *secrets, "users", "pipe", "absent", "."]):
        (root / str(number)).symlink_to(tmp_path / target)
    for name in ("model", "mesh.secret"):
        (root / name).symlink_to("../.cache/1")
    assert sent(scan(root)) == {"a"}
    found = scan(root, tmp_path / "phrase", follow_links=True)
    assert {entry.path: entry.size for entry in found.entries} == {"a": 0, "model": 5}
    assert {*found.skipped, "a", "model"} == {path.name for path in root.iterdir()}
