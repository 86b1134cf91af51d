"""The TLS settings of a connection to a server, from the files that its URL names."""

import ssl
from collections.abc import Mapping
from contextlib import nullcontext
from pathlib import Path
from typing import NoReturn

from gossamer.mesh.base.adapter_errors import AdapterError
from gossamer.mesh.base.pem_files import for_openssl


def check_readable(files: Mapping[str, Path | None]) -> None:
    """Raises ``AdapterError``, with the option that names the file."""
    for option, path in files.items():
        try:
            if path is not None:
                path.open("rb").close()
        except OSError as failed:
            raise AdapterError(f"{path} cannot be read: {failed.strerror}", f"Check {option}= in the URL") from None


def load_context(cacert: Path | None, cert: Path | None, key: Path | None) -> ssl.SSLContext:
    """Return the TLS context for a client. Raises ``AdapterError``.

    Without ``cacert``, it trusts the certificate authorities of this machine. Without ``key``, the private key is read
    from ``cert``.
    """

    def refuse_passphrase() -> NoReturn:  # OpenSSL would ask on the terminal
        raise AdapterError(
            f"the private key in {key or cert} has a passphrase", "Decrypt the key: openssl pkey -in FILE -out NEW"
        )

    check_readable({"cacert": cacert, "cert": cert, "key": key})
    try:
        with for_openssl(cacert) if cacert else nullcontext() as authorities:
            context = ssl.create_default_context(cafile=authorities)
    except OSError:
        raise AdapterError(f"{cacert} has no certificate in PEM", "Set cacert= to the server's CA file") from None
    if cert is not None:
        try:
            with for_openssl(cert) as cert_path, for_openssl(key or cert) as key_path:
                context.load_cert_chain(cert_path, key_path, refuse_passphrase)
        except OSError:
            raise AdapterError(
                f"{cert} and {key or 'the key in it'} are not a certificate and its private key in PEM",
                "Check cert= and key= in the URL",
            ) from None
    return context
