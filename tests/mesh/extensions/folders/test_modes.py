"""Who can read the files that a pull writes."""

from __future__ import annotations

import os
import stat
from random import Random

import msgspec
import pytest

from gossamer.mesh.extensions.folders import target as target_module
from gossamer.mesh.extensions.folders.tree import File, Tree
from gossamer.sim import World
from tests.mesh.extensions.folders.support import pull, push
from tests.sim.scenarios.folders import read_files, write_files

pytestmark = pytest.mark.posix

FILES = ["notes", "exams/answers", "exams/old/answers"]
DIRECTORIES = [".", "exams", "exams/old"]


class Course:
    def __init__(self, world, root):
        self.world = world
        self.source = root / "source"
        self.target = root / "target"
        write_files(self.source, dict.fromkeys(FILES, b"first"))

    def send(self):
        (desk,) = self.world.nodes
        push(self.world, desk, self.source)
        return pull(self.world, desk, self.target)

    def mode(self, path):
        return stat.S_IMODE((self.target / path).stat().st_mode) & 0o777


@pytest.fixture
def course(tmp_path):
    umask = os.umask(0o022)
    with World(seed=1, share=[tmp_path]) as world:
        world.spawn(1)
        yield Course(world, tmp_path)
    os.umask(umask)


def is_public(root, path):
    """Whether a user outside the file's group can read it."""
    above = [root / parent for parent in (root / path).relative_to(root).parents]
    return bool((root / path).stat().st_mode & 0o004) and all(parent.stat().st_mode & 0o001 for parent in above)


@pytest.mark.soak
@pytest.mark.parametrize("seed", range(3))
def test_a_file_is_public_exactly_if_both_sides_allow_it_and_never_earlier(course, seed, monkeypatch):
    def replace_after_check(staged, path):
        """Staged files are complete at this moment, and some are in place."""
        for file in filter(os.path.isfile, course.target.rglob("*")):
            assert not (file.read_bytes() in secrets and is_public(course.target, file.relative_to(course.target)))
        replace(staged, path)

    replace = target_module.replace
    monkeypatch.setattr(target_module, "replace", replace_after_check)
    rng = Random(seed)
    narrowed = set()
    for turn in range(8):
        (course.source / rng.choice(FILES)).chmod(rng.choice([0o600, 0o640, 0o700, 0o644, 0o644, 0o755]))
        (course.source / rng.choice(DIRECTORIES)).chmod(rng.choice([0o700, 0o750, 0o755, 0o755, 0o755]))
        private = {path for path in FILES if path in narrowed or not is_public(course.source, path)}
        changed = {path: f"{path} {turn}".encode() for path in FILES if rng.random() < 0.5}
        for path, content in changed.items():
            (course.source / path).write_bytes(content)
        secrets = {changed[path] for path in private & changed.keys()}

        course.send()
        assert read_files(course.target) == read_files(course.source)
        assert {path for path in FILES if not is_public(course.target, path)} == private
        for path in FILES:
            assert course.mode(path) & 0o100 == (course.source / path).stat().st_mode & 0o100

        path = rng.choice(FILES)
        if path not in private and rng.random() < 0.2:
            (course.target / path).chmod(course.mode(path) & 0o700)
            narrowed.add(path)


def test_private_paths_arrive_private_until_the_source_shares_them(course):
    (course.source / "notes").chmod(0o640)
    (course.source / "exams").chmod(0o700)
    course.send()
    assert [*map(course.mode, FILES + DIRECTORIES)] == [0o600, 0o600, 0o600, 0o755, 0o700, 0o700]
    (course.target / "exams/old/mine").write_text("written while the directory was private")
    (course.source / "notes").chmod(0o644)
    (course.source / "exams").chmod(0o755)
    assert course.send()["written"] == 0
    assert [*map(course.mode, FILES + DIRECTORIES)] == [0o644, 0o644, 0o644, 0o755, 0o755, 0o700]


@pytest.mark.parametrize("mode", [0o600, 0o640, 0o400])
def test_a_replaced_file_keeps_the_mode_that_the_receiver_gave_it(course, mode):
    course.send()
    (course.target / "notes").chmod(mode)
    (course.source / "notes").write_text("second")
    assert course.send()["written"] == 1
    assert course.mode("notes") == mode


def test_a_private_root_hides_the_pulled_files_but_not_the_receivers_own(course):
    write_files(course.target, {"index.html": b"mine"})
    course.source.chmod(0o700)
    course.send()
    assert [*map(course.mode, [".", "index.html", "notes", "exams"])] == [0o755, 0o644, 0o600, 0o700]


def test_a_version_without_private_paths_has_the_stored_form_of_0_8():
    stored = msgspec.msgpack.encode([[["notes", 0, False, []]], ["empty"]])
    assert Tree.decode(stored) == Tree([File("notes", 0, False, [])], ["empty"])
    assert Tree([File("notes", 0, False, [])], ["empty"], []).encode() == stored
