"""Makes the TLS certificate of a cluster.

That of Dask's ``Security.temporary`` is valid from the moment it is made, so a machine with a slow clock refuses it.
This one is always valid. It needs no expiry, since only the processes of one cluster trust it.
"""

from datetime import UTC, datetime

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from gossamer.mesh.integrations.dask.protocol import Credentials


def new_credentials() -> Credentials:
    key = Ed25519PrivateKey.generate()
    name = x509.Name.from_rfc4514_string("CN=gossamer.dask")
    certificate = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(datetime(1970, 1, 1, tzinfo=UTC))
        .not_valid_after(datetime(9999, 1, 1, tzinfo=UTC))
        .sign(key, algorithm=None)
    )
    return Credentials(
        certificate.public_bytes(Encoding.PEM).decode(),
        key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode(),
    )
