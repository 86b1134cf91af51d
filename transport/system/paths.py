"""Portable paths: the user's state directory, reserved file names, and symbolic links."""

import os
import re
import sys
from contextlib import suppress
from pathlib import Path

# Windows takes these names for devices, with any suffix, and drops a dot at the end of a name.
_MISREAD_ON_WINDOWS = re.compile(r"^(?=(con|prn|aux|nul|com\d|lpt\d)(\.|$)).|\.$", re.IGNORECASE)


def state_home() -> Path:
    """Where the programs of this user keep their state. Raises ``RuntimeError`` without a home folder."""
    if sys.platform == "win32":
        return Path(os.environ.get("LOCALAPPDATA") or Path.home() / "AppData" / "Local")
    elif sys.platform == "darwin":
        return Path.home() / "Library" / "Application Support"
    else:
        return Path.home() / ".local" / "state"


def quote_reserved(name: str) -> str:
    """Percent-encode the characters by which this system would take ``name`` for something else."""
    if sys.platform == "win32":
        name = _MISREAD_ON_WINDOWS.sub(lambda found: f"%{ord(found[0]):02x}", name)
    return name


def relative(path: str | Path) -> str:
    """``path`` as seen from the current folder, unless it is on another drive."""
    try:
        return os.path.relpath(path)
    except ValueError:
        return str(path)


def make_link(path: Path, target: Path) -> None:
    """A symbolic link, or else a file that names ``target``. Some disks have none, and Windows needs a privilege."""
    if sys.platform != "win32":
        with suppress(OSError):
            path.symlink_to(target)
            return
    path.write_bytes(os.fsencode(target))


def follow_link(path: Path) -> Path:
    """Where a link of ``make_link`` leads. Anything that is neither a link nor a file leads to itself."""
    if path.is_symlink():
        return Path(os.path.realpath(path))
    # A power cut can leave a file of zeros.
    target = path.read_bytes().replace(b"\0", b"") if path.is_file() else b""
    return path.parent / os.fsdecode(target) if target else path
