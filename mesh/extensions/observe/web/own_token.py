"""The token that a node makes for its live page. Its holder has the rights of the node, as on the control socket."""

import re
from contextlib import suppress
from pathlib import Path

from msgspec import Struct

from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.control.machine.remembered import write_private
from gossamer.transport.system.private_files import drop_group_access, find_exposure
from gossamer.transport.system_env import SystemEnv

FILE = "web.token"
TOKEN_BYTES = 16

_CONTENT = re.compile(rb"[0-9a-f]{%d}" % (2 * TOKEN_BYTES))

log = escaping_logger("gossamer.node")


class OwnToken(Struct, frozen=True):
    """A token, and the file that has it. ``file`` is None if that could not be written."""

    token: str
    file: str | None

    @classmethod
    def kept_in(cls, folder: Path) -> OwnToken:
        """Return the token in ``folder``. One that is missing, damaged, or readable by other users is replaced."""
        path = folder.absolute() / FILE
        with suppress(OSError), path.open("rb") as file:
            drop_group_access(file.fileno())
            content = file.read(4 * TOKEN_BYTES).strip()
            if _CONTENT.fullmatch(content) and find_exposure(path, file.fileno()) is None:
                return cls(content.decode(), str(path))
        token = SystemEnv.entropy(TOKEN_BYTES).hex()
        try:
            write_private(path, token)
        except OSError as failed:  # a node with a full disk needs its page most
            log.warning("cannot write %s: %s; the page gets a new token at the next start", path, failed.strerror)
            return cls(token, None)
        return cls(token, str(path))
