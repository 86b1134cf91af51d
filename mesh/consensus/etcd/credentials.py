"""The password and the certificates for etcd. Their files are read when needed, so they can be replaced at any time."""

from __future__ import annotations

import os
import ssl
from contextlib import suppress
from pathlib import Path
from typing import NoReturn

from mesh.consensus.base.errors import ConsensusRefused
from mesh.consensus.etcd.url import PASSWORD_VARIABLE, EtcdUrl

PASSWORD_BYTES_MAX = 4096  # etcd hashes only the first 72


def password(url: EtcdUrl) -> str:
    """From the file without its line end, or else from the environment. Raises ``ConsensusRefused``."""
    if (path := url.password_file) is None:
        if found := os.environ.get(PASSWORD_VARIABLE):
            return found
        raise ConsensusRefused(
            f"etcd's user {url.user!r} has no password. Set {PASSWORD_VARIABLE}, or add password_file=FILE to the URL"
        )
    try:
        with path.open("rb") as file:
            raw = file.read(PASSWORD_BYTES_MAX + 1)
    except OSError as failed:
        raise _unreadable("password_file", path, failed) from None
    with suppress(UnicodeDecodeError):  # which would contain the bytes
        if len(raw) <= PASSWORD_BYTES_MAX and (found := raw.decode("utf-8-sig").rstrip("\r\n")):
            return found
    raise ConsensusRefused(f"{path} must hold etcd's password as one line of UTF-8. Check that it is the right file")


class Certificates:
    """The TLS settings of the connections to etcd."""

    def __init__(self, url: EtcdUrl) -> None:
        self._url = url
        self._files = {name: path for name in ("cacert", "cert", "key") if (path := getattr(url, name))}
        self._versions: list[tuple[int, int]] = []
        self._context: ssl.SSLContext | None = None

    def context(self) -> ssl.SSLContext:
        """Raises ``ConsensusRefused`` if a file is invalid."""
        if self._context is None:
            self._versions = self._stat()
            self._context = self._load()
        return self._context

    def refresh(self) -> None:
        """Use the files' new content, if they have changed and are valid. A renewal may have replaced only some."""
        with suppress(ConsensusRefused):
            if (versions := self._stat()) != self._versions:
                self._context, self._versions = self._load(), versions

    def _stat(self) -> list[tuple[int, int]]:
        versions = []
        for name, path in self._files.items():
            try:
                with path.open("rb") as file:
                    found = os.fstat(file.fileno())
            except OSError as failed:
                raise _unreadable(name, path, failed) from None
            versions.append((found.st_ino, found.st_mtime_ns))
        return versions

    def _load(self) -> ssl.SSLContext:
        cacert, cert, key = self._url.cacert, self._url.cert, self._url.key

        def refuse_passphrase() -> NoReturn:  # OpenSSL would ask on the terminal
            raise ConsensusRefused(
                f"the private key in {key or cert} has a passphrase. Remove that: openssl pkey -in FILE -out NEW"
            )

        try:
            context = ssl.create_default_context(cafile=cacert)
        except OSError:
            raise ConsensusRefused(f"{cacert} has no certificate in PEM. Give cacert= the authority of etcd") from None
        if cert is not None:
            try:
                context.load_cert_chain(cert, key, refuse_passphrase)
            except OSError:
                raise ConsensusRefused(
                    f"{cert} and {key or 'the key in it'} are not a certificate and its private key in PEM. "
                    "Check cert= and key= in the URL of etcd"
                ) from None
        return context


def _unreadable(option: str, path: Path, failed: OSError) -> ConsensusRefused:
    return ConsensusRefused(f"{path} cannot be read: {failed.strerror}. Check {option}= in the URL of etcd")
