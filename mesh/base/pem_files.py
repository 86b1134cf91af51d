"""Converts certificates and keys from UTF-16 and UTF-32, which OpenSSL cannot read.

PowerShell 5 writes UTF-16 for `openssl … > FILE`.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from os import PathLike, fspath
from pathlib import Path

from gossamer.crdt.core.decoding import decode_text
from gossamer.transport.system.memory_file import as_file

FILE_BYTES_MAX = 1 << 20


def plain_pem(raw: bytes) -> bytes:
    """The content of a file, in the encoding that OpenSSL reads."""
    if b"\0" not in raw:
        return raw  # OpenSSL reads it as it is, so no copy of a private key is needed
    return decode_text(raw, errors="replace").encode()  # text around the PEM blocks is ignored


@contextmanager
def for_openssl(path: str | PathLike[str]) -> Iterator[str]:
    """``path``, or that of a converted copy. Raises ``OSError``."""
    raw = b""
    if Path(path).is_file():  # a pipe can be read only once
        with Path(path).open("rb") as file:
            raw = file.read(FILE_BYTES_MAX)
    plain = plain_pem(raw)
    if plain == raw:
        yield fspath(path)
    else:
        with as_file(plain) as copy:
            yield copy
