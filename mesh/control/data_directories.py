"""Data directories of the nodes of this user, and which nodes are running."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from pathlib import Path

from mesh.control.errors import ControlError, Misused, NoNode

IS_WINDOWS = os.name == "nt"
SOCKET = "control.sock"
SOCKET_PATH_BYTES_MAX = 100  # of sockaddr_un's 104 (macOS) to 108 (Linux)
_RUNNING = ".running"  # links to data directories elsewhere, so that a command finds their nodes too
_SAFE = frozenset("abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_.")


def state_folder() -> Path:
    """``gossamer`` in the folder this platform has for the state of a user's programs."""
    chosen = Path(os.environ.get("XDG_STATE_HOME", ""))
    if chosen.is_absolute():  # the specification forbids a relative one: it would depend on the working directory
        return chosen / "gossamer"
    try:
        home = Path.home()
    except RuntimeError:
        raise ControlError("this user has no home folder to keep nodes in", "set HOME, or use --data DIR") from None
    if sys.platform == "darwin":
        return home / "Library" / "Application Support" / "gossamer"
    if sys.platform == "win32":
        return Path(os.environ.get("LOCALAPPDATA") or home / "AppData" / "Local") / "gossamer"
    return home / ".local" / "state" / "gossamer"


def data_directory(mesh: str, name: str) -> Path:
    """Return the default data directory of the node ``name`` of ``mesh``."""
    return state_folder() / folder_name(mesh) / folder_name(name)


def folder_name(name: str) -> str:
    """Convert ``name`` to a unique folder name. Characters that could escape or hide it are percent-encoded."""
    quoted = "".join(
        each if each in _SAFE else "".join(f"%{byte:02x}" for byte in each.encode("utf-8", "surrogatepass"))
        for each in name
    )
    return f"%{ord(quoted[0]):02x}{quoted[1:]}" if quoted.startswith(".") else quoted or "%"


def names_after(host_name: str) -> Iterator[str]:
    """The names a node may take when none is given: the host's, then -2, -3 …; at most a thousand."""
    base = host_name.split(".")[0] or "node"
    yield base
    for number in range(2, 1000):
        yield f"{base}-{number}"


def socket_of(data: Path) -> Path:
    """Return the control socket of the node with this data directory, following the link or file of ``refer``."""
    path = data / SOCKET
    if path.is_symlink():
        return Path(os.path.realpath(path))
    return Path(os.fsdecode(path.read_bytes())) if path.is_file() else path


def refer(data: Path, socket: Path) -> None:
    """Point this data directory to ``socket``: by a link or, if the file system has none, by a file."""
    path = data / SOCKET
    try:
        path.symlink_to(socket)
    except OSError:
        path.write_bytes(os.fsencode(socket))


def announce(data: Path) -> Path | None:
    """Register a data directory outside the state folder. Returns the link, to be removed when the node stops."""
    resolved = data.resolve()
    try:
        folder = state_folder()
        if resolved.is_relative_to(folder.resolve()):
            return None
        link = folder / _RUNNING / str(os.getpid())
        link.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
        for other in link.parent.iterdir():
            if other.name.isdigit() and not _is_alive(int(other.name)):
                other.unlink(missing_ok=True)  # of a node that was killed
        link.unlink(missing_ok=True)
        link.symlink_to(resolved)
    except (OSError, ControlError):
        return None  # only a convenience: --data still finds the node
    return link


def _is_alive(pid: int) -> bool:
    if IS_WINDOWS:  # there ``os.kill`` sends Ctrl-C instead of probing
        return True
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    except PermissionError:
        return True
    return True


def used_directories(mesh: str | None = None) -> list[Path]:
    """Return the data directories in the state folder that a node has used; with ``mesh``, only those of that mesh."""
    from mesh.transport.keyfile import KEY_FILE

    return sorted(key.parent for key in _find(f"{folder_name(mesh) if mesh else '*'}/*/{KEY_FILE}"))


def stopped_directory(node: Path, mesh: str | None, absent: NoNode) -> Path:
    """Return the directory that ``--data`` means, as a path or as the name of a node. Raises ``absent`` for neither."""
    if node.is_dir():
        return node
    found = [directory for directory in used_directories(mesh) if directory.name == folder_name(str(node))]
    if not found:
        raise absent
    if len(found) > 1:
        meshes = ", ".join(directory.parent.name for directory in found)
        raise Misused(f"several meshes have a node {str(node)!r}: {meshes}", "choose one with --mesh")
    return found[0]


def data_directories() -> list[Path]:
    """Data directories where a node may run: those with a control socket, running or left over. In order of path."""
    return sorted({path.parent.resolve() for path in (*_find(f"*/*/{SOCKET}"), *_find(f"{_RUNNING}/*/{SOCKET}"))})


def _find(pattern: str) -> list[Path]:
    """Return the paths in the state folder that match. A user without a home folder has none."""
    try:
        return list(state_folder().glob(pattern))
    except ControlError:
        return []
