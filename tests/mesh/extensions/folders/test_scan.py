"""Which files of a directory a push sends."""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import subprocess
from contextlib import nullcontext
from io import BytesIO

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossamer.mesh.base.credentials import BLOCK_BYTES, CONTEXT_BYTES, find_credentials
from gossamer.mesh.extensions.folders.errors import FolderError
from gossamer.mesh.extensions.folders.source import scan
from tests.sim.scenarios.folders import write_files

TOKEN = "abcde-fg234-klmno-pqrst-uvwxy-q"
PEM = f"-----BEGIN PRIVATE KEY-----\n{'A' * 64}\n-----END PRIVATE KEY-----\n"
PGP = PEM.replace("PRIVATE KEY", "PGP PRIVATE KEY BLOCK")
PUTTY = "PuTTY-User-Key-File-3: ssh-rsa\nPrivate-Lines: 1\nAAAA\n"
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
    ("text", "is_refused"),
    [
        (f"TOKEN = {TOKEN!r}", True),
        (f"# {TOKEN}", True),
        *((f"secret:{escape}{TOKEN}", True) for escape in (r"\n", r"\t", r"\u003e", "%3D", "\x1b[1m", "\x1b[m")),
        pytest.param(f"TOKEN = {TOKEN!r}\n" + "print(1)\n" * 9000, True, id="at the start of a long file"),
        (f"{TOKEN} kim\nprint(1)", True),
        (f"gossamer up --invite gossamer-invite-{'a' * 60}", True),
        (f"AGE-SECRET-KEY-1{'Q' * 58}", True),
        pytest.param(f"import os\nKEY = '''{PEM}'''", True, id="key in a source file"),
        pytest.param(f"{PEM}Use this for the printer.", True, id="key before a note"),
        pytest.param(json.dumps({"source": PEM.splitlines(keepends=True)}, indent=1), True, id="key in a notebook"),
        pytest.param(json.dumps([PGP]), True, id="PGP"),
        pytest.param(json.dumps([PUTTY]), True, id="PuTTY"),
        ('if line == "-----BEGIN PRIVATE KEY-----":\n    return', False),
        ("My node:\n# gossamer node key: who can", True),
        ("/news/seven-small-sheep-graze-under-a-tree", False),
        ("eleven-small-sheep-graze-under-a", False),
        ("# a comment", False),
        ("", False),
    ],
)
def test_a_file_that_contains_a_credential_is_sent_only_if_it_is_included(tmp_path, text, is_refused):
    write_files(tmp_path, {"settings": text.encode()})
    with pytest.raises(FolderError, match=r"'settings' \(contains a") if is_refused else nullcontext():
        assert sent(scan(tmp_path, include=["other*"])) == {"settings"}
    assert sent(scan(tmp_path, include=["set*"])) == {"settings"}
    assert sent(scan(tmp_path, include=["set*"], exclude=["settings"])) == set()


@pytest.mark.parametrize("text", [PEM, PEM.replace("PRIVATE KEY", "CERTIFICATE") * 300 + PEM, PGP, PUTTY], ids=len)
def test_a_file_that_consists_of_a_key_is_skipped(tmp_path, text):
    write_files(tmp_path, {"login": text.replace("\n", "\r\n").encode()})
    assert scan(tmp_path).skipped == {"login": "secret"}


@given(
    case=st.sampled_from([(TOKEN, True), (PEM, True), (f"x{TOKEN}", False), (f"{TOKEN}x", False)]),
    edge=st.sampled_from([BLOCK_BYTES - 2 * CONTEXT_BYTES, BLOCK_BYTES - CONTEXT_BYTES, BLOCK_BYTES, 2 * BLOCK_BYTES]),
    before=st.integers(0, 100),
    after=st.sampled_from([0, BLOCK_BYTES]),
)
def test_the_place_in_a_file_does_not_change_what_is_found(case, edge, before, after):
    text, is_credential = case
    data = b"code".ljust(edge - before) + text.encode() + b" " * after
    assert find_credentials(BytesIO(data), len(data)) == ("contains secret" if is_credential else None)


@pytest.mark.parametrize(
    ("patterns", "expected"),
    [
        (["{}/a.toml"], {"a.toml"}),
        (["{}/sub/.b/c.toml"], {"sub/.b/c.toml"}),
        (["{}/**/*.toml"], {"a.toml", "secrets.toml", "sub/b.toml"}),
        (["{}/sub/b.toml", "*.toml"], {"sub/b.toml"}),
        (["{}/**"], {"a.toml", "secrets.toml", "sub/b.toml", "sub/.b/c.toml"}),
    ],
)
@pytest.mark.parametrize("hidden", [".streamlit", "app/.vscode"])
def test_a_path_into_a_hidden_directory_sends_only_what_it_matches(tmp_path, hidden, patterns, expected):
    names = ["a.toml", "secrets.toml", "sub/b.toml", "sub/.b/c.toml", "prod.env"]
    write_files(tmp_path / hidden, dict.fromkeys(names, b"x"))
    found = scan(tmp_path, include=[pattern.format(hidden) for pattern in patterns])
    assert [entry.path for entry in found.entries] == found.included == sorted(f"{hidden}/{name}" for name in expected)


def test_a_pattern_that_matches_nothing_is_reported(tmp_path):
    write_files(tmp_path, {"a.log": b"", ".vscode/a": b"", "node_modules/a": b""})
    found = scan(tmp_path, exclude=["*.log", "a.*", "privat/"], include=["*.key"])
    assert (found.unused_excludes, found.unused_includes) == (["privat/"], ["*.key"])
    for name in (".vscode/b", "a", "node_modules/a"):
        with pytest.raises(FolderError, match=f"--include '{name}' matches nothing"):
            scan(tmp_path, include=[name])
    write_files(tmp_path, {".site/a.txt": b""})
    with pytest.raises(FolderError, match=r"'.site' \(hidden\)"):
        scan(tmp_path, include=[".site/*.text"])


def test_source_files_with_the_words_of_secrets_are_sent(tmp_path):
    names = {"env.py", "env.d.ts", "secrets.py", "key.js", "app.environment.ts", "my.env.d/a"}
    write_files(tmp_path, dict.fromkeys(names, b"x"))
    assert sent(scan(tmp_path)) == names


@pytest.mark.parametrize(
    "path",
    [
        "talk.key",
        "scan.zarr/.zarray",
        ".well-known/a",
        "a [1].key",
        ".env.local",
        "prod.env.bak",
        "mesh.secret~",
        "env.production",
        "secrets.toml",
    ],
)
def test_a_file_that_may_be_a_document_is_refused_with_the_options_that_decide(tmp_path, path):
    write_files(tmp_path, {"a": b"", path: b"x"})
    with pytest.raises(FolderError, match="need your decision") as refused:
        scan(tmp_path)
    [pattern] = shlex.split(str(refused.value).partition("--include")[2])
    assert sent(scan(tmp_path, include=[pattern])) == {"a", path}
    assert sent(scan(tmp_path, exclude=[pattern])) == {"a"}


def test_no_pattern_includes_a_secret_or_a_repository(tmp_path):
    never = dict.fromkeys([".env", "mesh.secret", ".git/config", ".venv/pyvenv.cfg", ".gossamer-folder/a"], b"x")
    write_files(tmp_path, {**never, "tls.key": b"-----BEGIN PRIVATE KEY-----\nAAAA", "a": b"", ".gitignore": b""})
    assert sent(scan(tmp_path)) == {"a"}
    assert sent(scan(tmp_path, include=["*"])) == {"a", ".gitignore"}
    for name in (".env", "tls.key", ".git"):
        with pytest.raises(FolderError, match=f"--include cannot send '{name}'"):
            scan(tmp_path, include=[name])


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
    unclear = ["0", "2", "3", "8", "9"]  # the loop, a.key, .netrc, the absent file and the directory
    with pytest.raises(FolderError, match=r"'model' \(link\)"):
        scan(root, tmp_path / "phrase", exclude=[*unclear, "6"])
    with pytest.raises(FolderError, match="need your decision") as refused:
        scan(root, tmp_path / "phrase", follow_links=True)
    assert re.findall(r"'(\w+)' \(", str(refused.value)) == unclear
    assert sent(scan(root, tmp_path / "phrase", exclude=["?"], include=["model"])) == {"model"}
    found = scan(root, tmp_path / "phrase", exclude=unclear, follow_links=True)
    assert {entry.path: entry.size for entry in found.entries} == {"a": 0, "model": 5}
    assert {*found.skipped, "a", "model"} == {path.name for path in root.iterdir()}


@pytest.mark.posix
def test_a_link_into_a_private_directory_is_private(tmp_path):
    write_files(tmp_path, dict.fromkeys(["tax/2026/salary", "photos/cat", "site/drafts/next"], b"x"))
    for path in tmp_path.rglob("*"):
        path.chmod(0o700 if path.name in ("tax", "drafts") else 0o755)
    tmp_path.chmod(0o700)
    for target in ("../tax/2026/salary", "../photos/cat", "drafts/next"):
        (tmp_path / "site" / target.rpartition("/")[2]).symlink_to(target)
    found = scan(tmp_path / "site", follow_links=True)
    assert {entry.path for entry in found.entries if entry.private} == {"salary", "next", "drafts/next"}
