"""Pushes and pulls between simulated nodes. The scenario ``folders`` adds kills and partitions."""

from __future__ import annotations

import os
import shutil
from contextlib import aclosing
from pathlib import Path
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from gossamer import AccessDenied, NodeConfig, StateConfig
from gossamer.mesh.extensions.folders.contents import Contents
from gossamer.mesh.extensions.folders.errors import FolderError
from gossamer.mesh.extensions.folders.extension import FoldersExtension
from gossamer.mesh.extensions.folders.push import Push, delete
from gossamer.mesh.extensions.folders.source import read_piece, scan
from gossamer.mesh.extensions.folders.target import Target
from gossamer.mesh.extensions.folders.tree import PIECE_BYTES, File, Tree, problem_on_windows
from gossamer.sim import World
from gossamer.transport.mesh_keys import new_secret
from tests.mesh.extensions.folders.support import last, pull, pull_events, push, push_events
from tests.sim.scenarios.folders import read_files, write_files


@pytest.fixture
def mesh(tmp_path):
    with World(seed=1, share=[tmp_path]) as world:
        world.spawn(2)
        world.run_for(3)
        yield world


@pytest.fixture
def source(tmp_path):
    return tmp_path / "source"


@pytest.fixture
def target(tmp_path):
    return tmp_path / "target"


def blobs_of(world):
    async def listed():
        return [str(ref) async for ref in world.nodes[0].node.blobs]

    return world.run(listed())


def tree_of(*paths):
    return Tree([File(path, 0, False, []) for path in paths], [])


def test_a_pull_names_and_leaves_what_it_has_not_written(mesh, source, target):
    anna, bob = mesh.nodes
    write_files(target, {"mine": b"my", "equal": b"1", "unrelated": b"my"})
    push(mesh, anna, source, dict.fromkeys(("mine", "equal", "edited", "edited-old", "old/x", "new"), b"1"))
    assert [*pull(mesh, bob, target)["kept"]] == ["mine"]
    write_files(target, {"edited": b"e", "edited-old": b"e"})
    before = read_files(target)
    push(mesh, anna, source, {"edited": b"2", "new": b"2"})
    assert {*pull(mesh, bob, target)["kept"]} == {"edited", "edited-old"}
    del before["old/x"]
    assert read_files(target) == {**before, "new": b"2"}
    assert not (target / "old").exists()


@pytest.mark.posix
def test_a_pull_neither_writes_nor_removes_through_a_link(mesh, source, target, tmp_path):
    anna, bob = mesh.nodes
    outside = tmp_path / "outside"
    push(mesh, anna, source, {"sub/a": b"1", "sub/b": b"1"})
    pull(mesh, bob, target)
    shutil.move(target / "sub", outside)
    (target / "sub").symlink_to(outside)
    (target / "file").symlink_to(outside / "missing")
    push(mesh, anna, source, {"sub/a": b"2", "sub/deep/c": b"2", "file": b"2"})
    assert {*pull(mesh, bob, target)["kept"]} == {"sub", "file"}
    assert {path.name: path.read_bytes() for path in outside.iterdir()} == {"a": b"1", "b": b"1"}


@pytest.mark.posix
@pytest.mark.parametrize("destination", ["../moved", "../missing", ".."])
def test_a_file_that_becomes_a_link_fails_the_push_instead_of_being_deleted(source, destination):
    write_files(source, {"notes": b"1", "data": b"1"})
    (source / "data").rename(source.parent / "moved")
    (source / "data").symlink_to(destination)
    with pytest.raises(FolderError, match="need your decision: 'data'"):
        scan(source)


@pytest.mark.posix
def test_empty_directories_and_the_executable_bit_arrive(mesh, source, target):
    anna, bob = mesh.nodes
    write_files(source, {"run": b"#!/bin/sh"})
    (source / "a" / "empty").mkdir(parents=True)
    for mode in (0o755, 0o644, 0o755):
        (source / "run").chmod(mode)
        push(mesh, anna, source)
        pull(mesh, bob, target)
        assert (target / "run").stat().st_mode & 0o100 == mode & 0o100
        assert (target / "a" / "empty").is_dir()
    assert pull(mesh, bob, target)["written"] == 0


@pytest.mark.slow
def test_interrupted_transfers_of_one_large_file_resume(mesh, source, target, monkeypatch):
    anna, bob = mesh.nodes
    files = {"large": Random(0).randbytes(4 * PIECE_BYTES + 1)}
    write_files(source, files)
    mesh.bandwidth(PIECE_BYTES)  # so a piece takes a simulated second

    async def interrupt(events):
        async with aclosing(events):
            async for event in events:
                if event["stage"] != "reading" and event["done"] >= 3 * PIECE_BYTES:
                    return

    mesh.run_in(anna, interrupt(push_events(anna, source)))
    with pytest.raises(FolderError, match="no online member knows"):
        pull(mesh, bob, target)
    began = mesh.now
    push(mesh, anna, source)
    assert mesh.now - began < 2.5

    mesh.run_in(bob, interrupt(pull_events(bob, target)))
    assert read_files(target) == {}
    sizes = []
    get = Contents.get
    monkeypatch.setattr(Contents, "get", lambda self, blob, size: sizes.append(size) or get(self, blob, size))
    pull(mesh, bob, target)
    assert sizes.count(PIECE_BYTES) <= 1
    assert read_files(target) == files


def test_a_file_that_is_edited_during_the_transfer_stays(mesh, source, target):
    anna, bob = mesh.nodes
    push(mesh, anna, source, {"a": b"1", "b": b"1"})
    pull(mesh, bob, target)
    push(mesh, anna, source, {"a": b"2", "c": b"2"})
    edits = dict.fromkeys("abc", b"edited")

    async def edit():
        events = pull_events(bob, target)
        await anext(events)
        write_files(target, edits)
        return await last(events)

    assert {*mesh.run_in(bob, edit())["kept"]} == {*edits}
    assert read_files(target) == edits


def test_a_delete_releases_only_the_folders_own_blobs(mesh, source, target):
    anna, bob = mesh.nodes
    mesh.run(anna.node.blobs.put(b"same"))
    push(mesh, anna, source, {"a": b"same"}, name="other")
    others = blobs_of(mesh)
    push(mesh, anna, source)
    assert mesh.run_in(bob, delete(FoldersExtension.of(bob.node), "code"))
    assert not mesh.run_in(bob, delete(FoldersExtension.of(bob.node), "code"))
    assert blobs_of(mesh) == others
    push(mesh, anna, source)
    pull(mesh, bob, target)
    assert read_files(target) == {"a": b"same"}


def test_a_push_that_does_not_fit_leaves_the_folder_and_the_space(source, target):
    with World(seed=1, share=[target]) as world:
        anna, bob = world.spawn(2, config=NodeConfig(state=StateConfig(blob_bytes_max=500_000)))
        world.run_for(3)
        push(world, anna, source, {"a": b"1"})
        before = blobs_of(world)
        write_files(source, {f"n{number}": Random(number).randbytes(20_000) for number in range(100)})
        with pytest.raises(FolderError, match="does not fit"):
            push(world, anna, source)
        world.run_for(10)
        assert blobs_of(world) == before
        pull(world, bob, target)
        assert read_files(target) == {"a": b"1"}


def test_a_reader_pulls_but_cannot_push_or_delete(source, target):
    with World(seed=1, invited=True, share=[target]) as world:
        (anna,) = world.spawn(1)
        (reader,) = world.spawn(names=["reader"], invite=world.invite("reader", "reader"))
        world.run_for(5)
        push(world, anna, source, {"a": b"1"})
        with pytest.raises(AccessDenied, match="role writer"):
            push(world, reader, source, {"a": b"2"})
        with pytest.raises(AccessDenied):
            world.run_in(reader, delete(FoldersExtension.of(reader.node), "code"))
        pull(world, reader, target)
        assert read_files(target) == {"a": b"1"}


@pytest.mark.parametrize("seed", range(8))
def test_a_returning_member_gets_the_head_without_asking(seed, source):
    """A node that has written before opens its links before its extensions, and refuses requests in between."""
    with World(seed=seed, latency=(0.0, 0.0)) as world:
        anna, bob = world.spawn(2)
        world.run_for(3)
        bob.node.counter("written").increment()
        world.run_for(1)
        bob.kill()
        world.run_for(10)
        push(world, anna, source, {"a": b"1"})
        bob.busy(0.005)
        bob.restart()
        world.run_for(10)

        async def known():
            return FoldersExtension.of(bob.node).catalog.get("code")

        assert world.run_in(bob, known())


def test_an_altered_head_is_not_accepted(mesh, source):
    anna, bob = mesh.nodes
    push(mesh, anna, source, {"a": b"1"})
    catalog = FoldersExtension.of(bob.node).catalog
    head = catalog.get("code")
    for altered in (replace(head, stamp=head.stamp + 1), replace(head, name="other")):
        mesh.run_in(bob, catalog.publish(altered))
    assert catalog.existing() == [head]


def test_a_folder_survives_a_restart_of_all_with_a_new_secret(mesh, source, target):
    push(mesh, mesh.nodes[0], source, {"a": b"1"})
    for host in mesh.nodes:
        host.crash()
    for host in mesh.nodes:
        host.restart(secret="another secret", merge=True)
    (new,) = mesh.spawn(1, secret="another secret")
    mesh.run_for(5)
    pull(mesh, new, target)
    assert read_files(target) == {"a": b"1"}


@pytest.mark.posix
def test_a_scan_skips_and_lists_what_must_not_travel(source):
    secret = new_secret(Random(1).randbytes)
    wanted = {"secrets.py": b"x", "env/config.py": b"x", "ca.pem": b"-----BEGIN CERTIFICATE-----\nAAAA"}
    unwanted = {
        ".env": b"x",
        "mesh.secret": b"x",
        "phrase": b"x",
        "notes.txt": f"{secret}\r\n".encode("utf-16"),
        "sub/id_rsa": b"-----BEGIN OPENSSH PRIVATE KEY-----\nAAAA",
    }
    write_files(source, {**wanted, **unwanted, "tools/pyvenv.cfg": b"", "data/node.key": b""})
    (source / "loop").symlink_to(source)
    os.mkfifo(source / "pipe")
    found = scan(source, source / "phrase", exclude=["loop"])
    assert {entry.path for entry in found.entries} == {*wanted}
    assert {*found.skipped} == {*unwanted, "tools", "data", "loop", "pipe"}


def test_a_file_that_changes_during_a_push_is_refused(source):
    write_files(source, {"a": b"1"})
    (entry,) = scan(source).entries
    write_files(source, {"a": b"12"})
    with pytest.raises(FolderError, match="changed during the push"):
        read_piece(source, entry, 0)


def test_an_included_hidden_file_is_pushed_and_pulled(world, source, target):
    def push_included():
        entries = scan(source, include=[".zarray"]).entries
        world.run_in(anna, last(Push(FoldersExtension.of(anna.node), "code", source, entries, 2).run()))

    world.share(source, target)
    anna, ben = world.spawn(2)
    world.run_for(1.0)
    write_files(source, {"scan/.zarray": b"{}"})
    push_included()
    pull(world, ben, target)
    assert (target / "scan/.zarray").read_bytes() == b"{}"
    push(world, anna, source, {"a": b"1"})
    pull(world, ben, target)
    assert not (target / "scan").exists()


FORBIDDEN = ["..", ".", "", "\0", ".. ", "..\\a", ".git", ".GIT.", ".g\u200cit", ".git:x", ".Gossamer-Folder"]


@given(st.lists(st.sampled_from(["a", "b..", ".zarray", *FORBIDDEN]), min_size=1, max_size=4))
def test_only_paths_inside_the_target_and_outside_its_metadata_are_decoded(names):
    tree = tree_of("/".join(names))
    if {*names}.isdisjoint(FORBIDDEN):
        assert Tree.decode(tree.encode()) == tree
    else:
        with pytest.raises(FolderError):
            Tree.decode(tree.encode())


@pytest.mark.parametrize("name", ["aux.txt", "COM1", "a:b", "a\\..\\b", "why?", "end.", "end ", "GIT~1", "a\nb"])
def test_names_that_windows_cannot_store_are_known(name):
    assert problem_on_windows(name)
    assert not problem_on_windows("auxiliary é~.txt")


def test_the_file_system_decides_which_names_can_exist(target, monkeypatch):
    directory = Target(target, "code")
    directory.create()
    with pytest.raises(FolderError, match=r"cannot exist.*xxx"):
        directory.check_names(tree_of("fine", "x" * 300))
    touch = Path.touch
    monkeypatch.setattr(Path, "touch", lambda path, **options: touch(path.with_name(path.name.lower()), **options))
    directory.check_names(tree_of("one/é", "two/É"))
    with pytest.raises(FolderError, match=r"'docs'.*only in case"):
        directory.check_names(tree_of("Docs/a", "docs/b"))
