"""Restores the data directory of a node that is about to start. All functions block, and raise ``ControlError``."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from gossamer.mesh.base.errors import BackupError, MeshError, StorageFault
from gossamer.mesh.cli.output.printer import complain
from gossamer.mesh.cli.process.up_options import UpOptions, candidates
from gossamer.mesh.control.errors import ControlError
from gossamer.mesh.core.directory_copy import is_data_directory
from gossamer.mesh.core.directory_restore import require_empty, restoring
from gossamer.mesh.core.stopped_node import stored_mesh
from gossamer.mesh.extensions.backup.file import BackupMember, BackupReader, explained, read_backup
from gossamer.mesh.extensions.backup.local import choose_member, unpack
from gossamer.mesh.trust.invite import Invite

HELD_TASKS = "never start the original again. To see the tasks that wait for you: gossamer task list --held"


def check_restore(
    file: Path, identity: Path | None, member: str | None, options: UpOptions, name: str, data: Path
) -> None:
    """Verify the backup that a start would restore."""
    if not is_data_directory(data):
        with _opened(file, identity, data) as reader:
            _choose(reader, member, options, name)


def restore_if_empty(
    file: Path, identity: Path | None, member: str | None, options: UpOptions, name: str, data: Path
) -> None:
    """Fill ``data`` from the backup, unless a node has used it. After a failure it is as before."""
    if is_data_directory(data):
        complain(f"{file} is not restored, since {data} already has a node", "to replace that, move the directory away")
        return
    with _opened(file, identity, data) as reader:
        chosen = _choose(reader, member, options, name)
        with restoring(data, as_copy=False) as draft:
            unpack(reader, chosen, draft, None)
            # The default directory depends on the mesh, so a later start with the right one would not find it.
            if (mesh := stored_mesh(draft)) not in (None, options.mesh):
                raise BackupError(f"{chosen.name} belongs to the mesh {mesh}. Start it with --mesh {mesh}")
    created = f"{reader.backup.created:%Y-%m-%d %H:%M:%S} UTC"
    complain(f"restored {chosen.name} ({chosen.id[:8]}) as of {created} to {data}", HELD_TASKS)


@contextmanager
def _opened(file: Path, identity: Path | None, data: Path) -> Iterator[BackupReader]:
    try:
        with explained(f"restore {file} to {data}"), file.open("rb") as source:
            require_empty(data)
            with read_backup(source, identity, None) as reader:
                yield reader
    except (MeshError, StorageFault) as failed:
        raise ControlError(str(failed)) from None


def _choose(reader: BackupReader, member: str | None, options: UpOptions, name: str) -> BackupMember:
    """Choose the member to restore. Nodes that start from one file must not become copies of the same member."""
    backup = reader.backup
    if member is not None:
        return choose_member(backup, member)
    first_name, _ = next(candidates(options))
    if options.name is None and name == first_name and len(backup.members) == 1:
        return backup.members[0]  # the node is named after its host, which may be a new one
    listed_name = options.name_prefix + name
    if options.invite is not None:
        listed_name = Invite.parse(options.invite).invitation.node_name(listed_name)
    return choose_member(backup, listed_name)
