"""What needs no process: names from another machine and in commands, lines of output, the journal, and refusals."""

import os
import stat
import subprocess
from contextlib import closing

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from gossamer import Node, NodeConfig
from gossamer.mesh.core.control_request import NotSo
from gossamer.mesh.extensions.exec.arguments import command_for, could_become_code
from gossamer.mesh.extensions.exec.cli.lines import Lines
from gossamer.mesh.extensions.exec.each import EachJob
from gossamer.mesh.extensions.exec.extension import ExecExtension
from gossamer.mesh.extensions.exec.files import FileProblem, Receiver
from gossamer.mesh.extensions.exec.job import Order
from gossamer.mesh.extensions.exec.once import _folder_name
from gossamer.mesh.extensions.exec.protocol import Data, File
from gossamer.mesh.extensions.exec.results import Results
from gossamer.mesh.extensions.exec.targets import Target
from gossamer.transport.identity import NodeId


@pytest.mark.parametrize("name", ["../x", "a/../../x", "{outside}/x", "", ".", "..", "a//b", "a/", "a\0b"])
@pytest.mark.parametrize("kind", [stat.S_IFREG, stat.S_IFDIR])
async def test_no_name_leads_out_of_the_directory(tmp_path, name, kind):
    root = tmp_path / "root"
    root.mkdir()
    with closing(Receiver(root)) as receiver, pytest.raises(FileProblem, match="no path inside"):
        await receiver.take(File(os.fsencode(name.format(outside=tmp_path)), kind | 0o644, 0))
    assert [*tmp_path.rglob("*")] == [root]


@pytest.mark.posix
async def test_a_receiver_makes_only_plain_files_and_replaces_none(tmp_path):
    with closing(Receiver(tmp_path)) as receiver:
        await receiver.take(File(b"link", stat.S_IFLNK | stat.S_ISUID | 0o700, 2))
        with pytest.raises(FileProblem, match="only a part"):
            receiver.require_complete()
        with pytest.raises(FileProblem, match="out of order"):
            await receiver.take(Data(b"../.."))
        await receiver.take(Data(b".."))
        assert (tmp_path / "link").lstat().st_mode == stat.S_IFREG | 0o700
        with pytest.raises(FileExistsError):
            await receiver.take(File(b"link", stat.S_IFREG, 0))
        with pytest.raises(OSError, match="no room"):
            await receiver.take(File(b"huge", stat.S_IFREG, 1 << 60))


def test_each_machine_gets_a_directory_of_its_own():
    labels = ["attic", "..", "a/b", "a_b", "Lab", "lab"]
    targets = [Target(NodeId(bytes([at]) * 32), label, True) for at, label in enumerate(labels)]
    names = [_folder_name(target, targets) for target in targets]
    assert names[0] == "attic"
    assert len({*map(str.casefold, names)}) == len(labels)
    assert not [name for name in names if "/" in name or name.startswith(".")]


@pytest.mark.posix
@given(st.text("ab-$`'\" ;*\\\né{}", min_size=1, max_size=4))
@example("-n")
def test_a_name_that_is_not_refused_stays_one_word_in_a_shell(name):
    command = [b"sh", b"-c", b"printf '[%s]' {}"]
    if not could_become_code(command, name.encode()):
        printed = subprocess.check_output(command_for(command, name.encode())).decode()
        assert printed == (f"[./{name}]" if name.startswith("-") else f"[{name}]")
    assert not could_become_code([b"convert", b"{}", b"{}.png"], name.encode())


@given(st.text("aé€\r\n"), st.integers(1, 4))
def test_lines_do_not_depend_on_how_the_bytes_arrive(text, size):
    raw = text.encode()
    lines = Lines()
    found = [line for at in range(0, len(raw), size) for line in lines.feed(raw[at : at + size])]
    assert found + lines.feed(b"", is_last=True) == text.splitlines()


def test_a_journal_that_was_cut_short_loses_only_its_last_line(tmp_path):
    def commit(name):
        results = Results(tmp_path, [], 0)
        with results.locked():
            results.load()
            (results.partial / "files").mkdir()
            results.commit(name, name, "digest", results.partial)

    commit("a")
    with (tmp_path / ".gossamer-each/journal").open("ab") as journal:
        journal.write(b'\n["b", "b", "dig')
    commit("c")
    results = Results(tmp_path, [], 0)
    with results.locked():
        results.load()
        assert [results.is_done(name, name, "digest") for name in "abc"] == [True, False, True]
        assert not results.is_done("a", "a", "another digest")
        with pytest.raises(NotSo, match="no result of this input"):
            results.is_done("a", "/elsewhere/a", "digest")
        with pytest.raises(NotSo, match="another `gossamer each`"), Results(tmp_path, [], 0).locked():
            pass


async def test_a_job_ends_if_its_machine_opens_sessions_but_declines_each_command(tmp_path, monkeypatch):
    monkeypatch.setattr("gossamer.mesh.extensions.exec.each.RETRY_S", 0)
    (tmp_path / "a").touch()
    options = {"secret": "a secret for the tests of commands", "discovery": False, "listen": "127.0.0.1:0"}
    async with Node(data=tmp_path / "node", config=NodeConfig(allow_exec=True), **options) as node:
        extension = ExecExtension.of(node)
        await extension.finish(0)
        order = Order([b"true"], [], [], tmp_path / "out", 0)
        job = EachJob(extension.context, extension.targets, order, [(b"a", bytes(tmp_path / "a"), b"a")])
        with pytest.raises(NotSo, match="no machine is left"):
            async for _ in job.events():
                pass
