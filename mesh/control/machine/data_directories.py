"""Locates the data directories of this user's nodes, and their control sockets."""

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from gossamer.mesh.control.errors import ControlError, Misused, NoNode
from gossamer.transport.system.local_socket import is_socket
from gossamer.transport.system.paths import follow_link, make_link, quote_reserved, state_home
from gossamer.transport.system.private_files import make_private_folder

SOCKET = "control.sock"
HOST_LOCK = "host.lock"  # held by the process that runs the node of a shared directory, also while that starts or stops
START_LOCK = "start.lock"  # held while the node of a shared directory starts
PAIRED_MEMBERS = "paired"  # in the directory of the machine's node: the directories of members with ``--paired``
_LINKS_MAX = 2  # from the folder of a crew to its first node, and from there to a spare folder
_RUNNING = ".running"  # links to data directories elsewhere, so that a command finds their nodes too
_RELOCATED = ".relocated"  # in the platform's state folder: links to the nodes that run with another XDG_STATE_HOME
_SAFE = frozenset("abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_.")


def state_folder() -> Path:
    """``gossamer`` in the folder this platform has for the state of a user's programs."""
    chosen = Path(os.environ.get("XDG_STATE_HOME", ""))
    if chosen.is_absolute():  # the specification forbids a relative one: it would depend on the working directory
        return chosen / "gossamer"
    try:
        return _platform_folder()
    except RuntimeError:
        raise ControlError("this user has no home folder to keep nodes in", "set HOME, or use --data DIR") from None


def _platform_folder() -> Path:
    return state_home() / "gossamer"


def data_directory(mesh: str, name: str) -> Path:
    """Return the default data directory of the node ``name`` of ``mesh``."""
    return state_folder() / folder_name(mesh) / folder_name(name)


def is_default_directory(data: Path) -> bool:
    """Whether ``data`` is where a node without ``--data`` lives."""
    try:
        return data.parent.parent.resolve() == state_folder().resolve()
    except ControlError:
        return False


def folder_name(name: str) -> str:
    """Convert ``name`` to a unique folder name. Characters that could escape or hide it are percent-encoded."""
    quoted = "".join(
        each if each in _SAFE else "".join(f"%{byte:02x}" for byte in each.encode("utf-8", "surrogatepass"))
        for each in name
    )
    quoted = quote_reserved(quoted)
    return f"%{ord(quoted[0]):02x}{quoted[1:]}" if quoted.startswith(".") else quoted or "%"


def names_after(host_name: str) -> Iterator[str]:
    """The names a node may take when none is given: the host's, then -2, -3 …; at most a thousand."""
    base = host_name.split(".")[0] or "node"
    yield base
    for number in range(2, 1000):
        yield f"{base}-{number}"


def socket_of(data: Path) -> Path:
    """Return the control socket of the node with this data directory, following links."""
    path = data / SOCKET
    for _ in range(_LINKS_MAX):
        if path.is_symlink() or not is_socket(path):
            path = follow_link(path)
    return path


def has_node_without_socket(data: Path) -> bool:
    """Whether a node holds this directory and takes no commands, as is the default inside a program."""
    with suppress(OSError):
        # Testing the lock could refuse a node that starts just then, so it is done only if the files suggest one.
        if (data / "state.db-wal").exists() and not os.path.lexists(data / SOCKET):
            from gossamer.mesh.core.directory_copy import is_in_use

            return is_in_use(data)
    return False


def is_shared(data: Path) -> bool:
    """Whether processes have taken turns as the host of this directory."""
    return os.path.lexists(data / HOST_LOCK)


def has_host(data: Path) -> bool:
    """Whether a process is the host of this shared directory."""
    return _is_locked(data / HOST_LOCK)


def is_starting(data: Path) -> bool:
    """Whether a process has this shared directory, and is starting its node."""
    return _is_locked(data / START_LOCK)


def _is_locked(path: Path) -> bool:
    from gossamer.transport.system import files

    return files.is_locked(path)


def announce(data: Path) -> Path | None:
    """Register a data directory other than a default one. Returns the link, to be removed when the node stops."""
    resolved = data.resolve()
    # Both links are only a convenience: --data still finds the node.
    with suppress(OSError, ControlError, RuntimeError):
        if state_folder() != _platform_folder():
            _link_to(resolved, _platform_folder() / _RELOCATED)
    with suppress(OSError, ControlError):
        if not is_default_directory(resolved):
            return _link_to(resolved, state_folder() / _RUNNING)
    return None


def _link_to(data: Path, folder: Path) -> Path:
    """Add this process's link to ``folder``, and remove those of processes that have ended."""
    from gossamer.transport.system.processes import is_running

    make_private_folder(folder)
    for other in folder.iterdir():
        if other.name.isdigit() and not is_running(int(other.name)):
            other.unlink(missing_ok=True)
    link = folder / str(os.getpid())
    link.unlink(missing_ok=True)
    make_link(link, data)
    return link


def used_directories(mesh: str | None = None) -> list[Path]:
    """Return the data directories in the state folder that a node has used; with ``mesh``, only those of that mesh."""
    from gossamer.transport.keyfile import KEY_FILE

    found = (key.parent for key in _find(f"{folder_name(mesh) if mesh else '*'}/*/{KEY_FILE}"))
    return sorted(data for data in found if data.parent.name not in (_RUNNING, _RELOCATED))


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
    found = {path.parent for path in _find(f"*/*/{SOCKET}") if path.parent.parent.name != _RELOCATED}
    return sorted({data.resolve() for data in (*found, *_linked(_RUNNING))})


def relocated_directories() -> list[Path]:
    """Like ``data_directories``, for the nodes that run with an ``XDG_STATE_HOME`` which this process lacks.

    Ordinary commands leave them alone, since that variable also keeps the nodes of tests apart.
    """
    return sorted({data.resolve() for data in _linked(_RELOCATED)})


def _linked(folder: str) -> Iterator[Path]:
    for link in _find(f"{folder}/*"):
        with suppress(OSError):  # its node has just stopped
            data = follow_link(link)
            if (data / SOCKET).exists():
                yield data


def _find(pattern: str) -> list[Path]:
    """Return the paths in the state folder that match. A user without a home folder has none."""
    try:
        return list(state_folder().glob(pattern))
    except ControlError:
        return []
