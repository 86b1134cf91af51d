"""Puts the name of an input into a command. No shell reads the result, but the command itself may be one."""

import re
from collections.abc import Sequence

PLACE = b"{}"

_IS_CODE = re.compile(rb"""[\s'"`;|&$<>()]""")
_IS_PLAIN = re.compile(rb"[\w@%+=:,./\x80-\xff-]+")


def command_for(command: Sequence[bytes], name: bytes) -> list[bytes]:
    """Without ``{}``, the name becomes the last argument."""
    if name.startswith(b"-"):
        name = b"./" + name  # or it would be an option
    if not any(PLACE in word for word in command):
        return [*command, name]
    return [word.replace(PLACE, name) for word in command]


def could_become_code(command: Sequence[bytes], name: bytes) -> bool:
    """Whether an argument such as ``sh -c 'cat {}'`` would get a name that a shell splits or runs."""
    return not _IS_PLAIN.fullmatch(name) and any(PLACE in word and _IS_CODE.search(word) for word in command)
