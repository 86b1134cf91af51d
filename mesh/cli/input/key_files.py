"""Reads invitations, and reads and writes the files of administrators' keys. No error quotes their content."""

import os
from pathlib import Path

from gossamer.mesh.cli.input.text_files import text_of
from gossamer.mesh.cli.output.printer import complain
from gossamer.mesh.control.errors import ControlError, Misused
from gossamer.mesh.trust.admin_key import AdminKey
from gossamer.mesh.trust.invite import PREFIX, Invite
from gossamer.mesh.trust.key_text import TEXT_CHARS_MAX
from gossamer.transport.system.private_files import create_private_descriptor, how_to_hide, make_private_folder


def read_invite(given: str, name: str | None = None) -> Invite:
    """``given`` is the line, a file with it, or a folder with the file NAME.invite. Raises ``ControlError``."""
    path = os.path.expanduser(given)  # noqa: PTH111 - stays as it is without a home
    if os.path.exists(path):  # noqa: PTH110 - any text, any length
        file = Path(path, f"{name}.invite") if name and Path(path).is_dir() else Path(path)
        given = _read(file, f"create it: gossamer invite {name or 'NAME'} --key FILE > {file}")
    elif PREFIX not in given.lower():
        raise Misused(
            "--invite is neither an invitation nor a file", "give the whole line that `gossamer invite` printed"
        )
    try:
        return Invite.parse(given)
    except ValueError as wrong:
        raise Misused(str(wrong)) from None


def read_key(path: Path, mesh: str | None = None, *, is_spare: bool = False) -> AdminKey:
    """The administrator's key, or the spare key, in ``path``. Raises ``ControlError``."""
    try:
        key = AdminKey.parse(_read(path, "name the file that `gossamer admin create` wrote"))
    except ValueError as wrong:
        raise Misused(f"{path} is not an administrator's key: {wrong}", "check that it is the right file") from None
    if key.is_spare and not is_spare:
        raise Misused(
            f"{path} is the spare key", f"make a new key with it: gossamer admin replace --spare {path} --key NEW"
        )
    if is_spare and not key.is_spare:
        raise Misused(f"{path} is not the spare key", "use the .spare file that `gossamer admin create` wrote")
    if mesh not in (None, key.mesh):
        raise Misused(f"{path} is the key of the mesh {key.mesh!r}, not of {mesh!r}", "leave out --mesh")
    if path.is_file() and (remedy := how_to_hide(path)):
        complain(f"other users can read {path}", remedy)
    return key


def write_key(path: Path, key: AdminKey) -> None:
    """Create the file for its owner alone. Raises ``ControlError`` if it exists, and ``OSError``."""
    make_private_folder(path.parent)
    try:
        handle = create_private_descriptor(path)
    except FileExistsError:
        raise ControlError(f"{path} exists, and a key is never overwritten", "name another file") from None
    title = "spare key" if key.is_spare else "administrator's key"
    try:
        with os.fdopen(handle, "w", encoding="utf-8") as file:
            file.write(f"# gossamer {title}: anyone who can read this file controls the mesh\n{key.text}\n")
            file.flush()
            os.fsync(handle)
    except OSError as failed:
        path.unlink()
        raise ControlError(f"{path}: {failed.strerror}", "free disk space, or name another file") from None


def _read(path: Path, remedy: str) -> str:
    try:
        with path.open("rb") as file:
            return text_of(file.read(4 * TEXT_CHARS_MAX), str(path))
    except OSError as failed:
        raise ControlError(f"{path}: {failed.strerror}", remedy) from None
