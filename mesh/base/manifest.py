"""What an extension declares to the core. Its ``__init__.py`` sets ``MANIFEST``, and imports nothing else.

A manifest is plain data, since every command and every node reads all of them. It refers to code by a target:
"module:name", where the module is relative to the extension's folder.
"""

from collections.abc import Mapping
from typing import Literal, NamedTuple

type Reach = Literal["chosen node", "any node", "any member"]
"""What can answer a command: the node that the user means, any node of its mesh on this machine, or with ``--join``
also a member on another machine."""


class CommandEntry(NamedTuple):
    """A subcommand of ``gossamer``. The help lists it in ``section``, at the end or ``before`` another command.

    The core's sections are in ``mesh/cli/commands/root.py``. With a ``summary`` for the list, the command's module is
    imported only when it runs.

    ``target`` is a click command. The ``reach`` "any member" gives it the option ``--join``. The requests that it sends
    must then set ``for_clients``, as a ``ControlQuery`` does.
    """

    name: str
    target: str
    section: str
    reach: Reach = "chosen node"
    summary: str = ""
    before: str = ""


class Manifest(NamedTuple):
    """One extension. It is installed if its folder exists, ``extensions.NAMES`` lists it, and those that it ``needs``
    are installed.

    The requests below are those between nodes, by the name given to ``Context.serve``. The request of a command is a
    ``ControlRequest``, which declares its own rights.
    """

    needs: tuple[str, ...] = ()
    commands: tuple[CommandEntry, ...] = ()

    # Targets by group. The core reads four groups, and an extension may read others:
    #   "up"        a ``Plugin``: its options of ``gossamer up``
    #   "settings"  a dataclass with defaults, whose keys in a configuration begin with the extension's name
    #   "remote"    a ``Remote``: the requests of its commands that take another way with ``--join``
    #   "close"     a function that gets the connection of ``gossamer admin close``, and prints what is left to do
    #   "revoke"    the same for ``gossamer revoke``. It also gets the ``Trust``, and the revoked keys
    entry_points: Mapping[str, str] = {}

    # The modules with the errors that a member may send to a client.
    errors: tuple[str, ...] = ()

    # Internal names that a peer can send before the extension has used them. Programs neither see nor drop these.
    spaces: tuple[str, ...] = ()
    requests: tuple[str, ...] = ()

    # Rights in a mesh with invitations. A request that is not listed needs the role writer.
    reader_requests: tuple[str, ...] = ()
    admin_requests: Mapping[str, str] = {}  # each with the words that complete "X may not …"
    member_spaces: tuple[str, ...] = ()  # even a reader may write one key there: its own id

    # Requests that mostly wait. They have a limit of their own, so that they leave a peer's slots to other requests.
    long_polls: tuple[str, ...] = ()

    # Requests that carry the calls of a program. They count against its limits, so that they cannot starve the mesh.
    program_requests: tuple[str, ...] = ()

    # Spaces whose writes hold only in the log in which they were made. They are rejected with it, and never repeated.
    unrepeatable_spaces: tuple[str, ...] = ()

    # What a restored data directory must not keep: a table, its first key, and the key after its last.
    dropped_at_restore: tuple[tuple[str, bytes, bytes], ...] = ()
