"""Recognises credentials in files that would go to other machines.

A push skips a file that consists of credentials. One that has a credential among other text needs the user's decision,
since workers may need it.
"""

import re
from collections.abc import Iterable
from functools import partial
from typing import BinaryIO, Literal

type Finding = Literal["is secret", "contains secret"]

RULES_VERSION = 4  # raise it when the search finds more, so that cached results expire
BLOCK_BYTES = 256 << 10  # searched at once
CONTEXT_BYTES = 1024  # more than ``CREDENTIAL`` reads on either side of its hyphen
BACKUP_TRAILER = re.compile(rb"\ngossamer backup sha256 [0-9a-f]{64}\n\Z")  # a backup has the keys of its nodes
NODE_KEY = b"# gossamer node key:"
KEY_FILE_TITLE = re.compile(rb"\s*(%b|PuTTY-User-Key-File-\d: )" % NODE_KEY)
# A token is what `gossamer secret` prints.
TOKEN = re.compile(rb"([a-z2-7]{5}-){5}[a-z2-7]|gossamer-(invite|admin)-[a-z2-7]{40,}")
TOKEN_LINE_WORDS_MAX = 3  # TOKEN NAME NAMESPACE
PEM_BEGIN = re.compile(rb"-----BEGIN [A-Z0-9 ]+-----")
# The search begins at a hyphen of the credential, since it finds a fixed byte much faster than a class.
# The title of a key counts only with its data, which source code and notebooks put behind quotes and escapes.
# A token is a word of its own, unless it follows an escape of JSON, of a URL or of a terminal.
CREDENTIAL = re.compile(
    rb"""-(?=[A-Za-z2-7]{4})
    ( (?<= (?: (?<![\w-]) | (?<=\\[nrt]|[\d[]m) | (?<=%[\dA-Fa-f]{2}) | (?<=\\u[\dA-Fa-f]{4}) ) [a-z2-7]{5}-)
      ([a-z2-7]{5}-){4}[a-z2-7] (?![\w-])
    | (?<=gossamer-) (invite|admin)-[a-z2-7]{40}
    | (?<=AGE-) SECRET-KEY-1[A-Z0-9]{58}
    | (?<=PuTTY-) User-Key-File-\d:\ (ssh|ecdsa)-
    | (?<=-----) BEGIN\ [A-Z0-9 ]{0,30}PRIVATE\ KEY(\ BLOCK)?-----
      ( (\s|\\n){1,200}[A-Za-z0-9+/]{4} | .{0,300}?[A-Za-z0-9+/]{40} ) )""",
    re.VERBOSE | re.DOTALL,
)


def find_credentials(file: BinaryIO, size: int) -> Finding | None:
    """Classify a file by its contents. Raises ``OSError``."""
    if KEY_FILE_TITLE.match(_as_ascii(file.read(CONTEXT_BYTES))):
        return "is secret"
    file.seek(max(0, size - CONTEXT_BYTES))
    if BACKUP_TRAILER.search(file.read(CONTEXT_BYTES)):
        return "is secret"
    file.seek(0)
    if not _has_credential(file, size):
        return None
    file.seek(0)
    lines = iter(partial(file.readline, BLOCK_BYTES), b"")
    return "is secret" if _has_only_credentials(lines) else "contains secret"


def _has_credential(file: BinaryIO, size: int) -> bool:
    text = b""
    start = 0
    for offset in range(0, size, BLOCK_BYTES):
        text += _as_ascii(file.read(BLOCK_BYTES))
        # What begins near the end of a block is judged with the next one.
        is_last = offset + BLOCK_BYTES >= size
        end = len(text) if is_last else max(start, len(text) - CONTEXT_BYTES)
        found = CREDENTIAL.search(text, start)
        if (found and found.start() < end) or b"\n" + NODE_KEY in text:
            return True
        dropped = max(0, end - CONTEXT_BYTES)
        text = text[dropped:]
        start = end - dropped
    return False


def _has_only_credentials(lines: Iterable[bytes]) -> bool:
    """Whether there is a token or a private key, and otherwise only comments and PEM blocks, such as certificates."""
    has_credential = False
    is_in_pem = False
    for raw in lines:
        line = _as_ascii(raw).partition(b"#")[0].strip()
        words = line.split()
        if is_in_pem:
            is_in_pem = not line.startswith(b"-----END ")
        elif PEM_BEGIN.fullmatch(line):
            is_in_pem = True
            has_credential |= b"PRIVATE KEY" in line
        elif 0 < len(words) <= TOKEN_LINE_WORDS_MAX and TOKEN.fullmatch(words[0]):
            has_credential = True
        elif words:
            return False
    return has_credential


def _as_ascii(data: bytes) -> bytes:
    """Without byte order marks and zeros, the UTF-16 that PowerShell writes reads as ASCII."""
    return data.translate(None, b"\0\xef\xbb\xbf\xfe\xff")
