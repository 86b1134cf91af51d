"""``gossamer up --restore``: the right member in the right directory, or no node at all."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace

import pytest

from gossamer import BackupError, create_backup
from gossamer.mesh.cli.process.up import start_node
from gossamer.mesh.cli.process.up_options import UpOptions
from gossamer.mesh.control.errors import ControlError
from gossamer.mesh.extensions.backup.cli.plugin import RestorePlugin
from gossamer.mesh.extensions.backup.local import choose_member
from tests.mesh.extensions.backup.test_files import node_in


@pytest.fixture
def ids(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> dict[str, str]:
    """Writes the backups "a" of one node, and "both" of two. Returns the ids of those nodes."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setattr("socket.gethostname", lambda: "host")
    monkeypatch.chdir(tmp_path)
    for name in "ab":
        with node_in(tmp_path / "crew" / name):
            pass
    create_backup("a", "crew/a")
    return {member.name: member.id for member in create_backup("both", "crew").members}


async def started(file: str, name: str | None = None, member: str | None = None, mesh: str = "default") -> str:
    """The id of the node that these options start."""
    options = UpOptions(
        name=name, mesh=mesh, secret_file=None, open=False, listen="127.0.0.1:0", join=(), discovery=False, data=None,
        json=False, chaos=False,
    )  # fmt: skip
    given = {"restore": Path(file), "member": member, "identity": None}
    node, _ = await start_node(options.with_plugins([RestorePlugin], given))
    await node.stop()
    return str(node.id)


async def test_the_name_chooses_the_member_and_a_later_start_needs_no_file(ids: dict[str, str]) -> None:
    assert await started("both", "b") == ids["b"]
    assert await started("both", "renamed", member="a") == ids["a"]
    assert await started("a") == ids["a"]
    assert await started("deleted", "b") == ids["b"]


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        ({"file": "both"}, "no member 'host'"),
        ({"file": "a", "name": "b"}, "no member 'b'"),
        ({"file": "absent"}, "cannot restore absent"),
        ({"file": "a", "mesh": "other"}, "--mesh default"),
    ],
)
async def test_no_empty_node_starts_in_its_place(ids: dict[str, str], options: dict[str, str], reason: str) -> None:
    with pytest.raises(ControlError, match=reason):
        await started(**options)
    assert not [*Path().glob("state/gossamer/*/*")]  # noqa: ASYNC240


def test_a_member_that_had_left_is_told_to_start_empty() -> None:
    backup = SimpleNamespace(members=(), left=("till",))
    with pytest.raises(BackupError, match=r"Start.*empty"):
        choose_member(backup, "till")
