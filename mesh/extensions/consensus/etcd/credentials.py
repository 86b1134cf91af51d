"""The password and the certificates for etcd. Their files are read when needed, so they can be replaced at any time."""

import ssl
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from gossamer.mesh.base.adapter_errors import AdapterError
from gossamer.mesh.base.urls.url import Url
from gossamer.mesh.extensions.consensus.base.errors import ConsensusRefused


def password(url: Url) -> str:
    """Raises ``ConsensusRefused``."""
    with _as_refusal():
        return url.required_password()


class Certificates:
    """The TLS settings of the connections to etcd."""

    def __init__(self, url: Url) -> None:
        self._url = url
        self._versions: list[tuple[int, int]] = []
        self._context: ssl.SSLContext | None = None

    def context(self) -> ssl.SSLContext:
        """Raises ``ConsensusRefused`` if a file is invalid."""
        if self._context is None:
            with _as_refusal():
                self._versions = self._stat()
                self._context = self._url.tls()
        assert self._context is not None
        return self._context

    def refresh(self) -> None:
        """Use the files' new content, if they have changed and are valid. A renewal may have replaced only some."""
        with suppress(AdapterError):
            if (versions := self._stat()) != self._versions:
                self._context = self._url.tls()
                self._versions = versions

    def _stat(self) -> list[tuple[int, int]]:
        with suppress(OSError):  # ``Url.tls`` reports it
            found = (path.stat() for path in (self._url.cacert, self._url.cert, self._url.key) if path)
            return [(each.st_ino, each.st_mtime_ns) for each in found]
        return []


@contextmanager
def _as_refusal() -> Iterator[None]:
    try:
        yield
    except AdapterError as failed:
        raise ConsensusRefused(str(failed)) from None
