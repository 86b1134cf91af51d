"""Accepts a certificate whose dates are valid by either the simulated or the real clock.

OpenSSL reads only the real clock. A certificate that is made inside a world has simulated dates, and would be refused.
"""

import ssl
import time
from typing import Any, Final

from gossamer.sim.loop.loop import SimLoop

NO_CHECK_TIME: Final = 0x200000  # X509_V_FLAG_NO_CHECK_TIME
NOT_YET_VALID: Final = (9, "certificate is not yet valid")  # OpenSSL's codes and messages
EXPIRED: Final = (10, "certificate has expired")

_wrap_bio = ssl.SSLContext.wrap_bio
_do_handshake = ssl.SSLObject.do_handshake


def wrap_bio(_: object, context: ssl.SSLContext, *args: Any, **options: Any) -> ssl.SSLObject:
    """Create a TLS connection on which OpenSSL does not check dates. ``do_handshake`` checks them instead."""
    flags = context.verify_flags
    context.verify_flags |= NO_CHECK_TIME
    try:
        return _wrap_bio(context, *args, **options)
    finally:
        context.verify_flags = flags  # the connection has its own copy


def do_handshake(loop: SimLoop, connection: ssl.SSLObject) -> None:
    """Complete the handshake, and check the dates of the peer's certificate. Those of its issuers are not checked."""
    _do_handshake(connection)
    certificate = connection.getpeercert()
    if not certificate:
        return  # it is not verified
    first = ssl.cert_time_to_seconds(str(certificate["notBefore"]))
    last = ssl.cert_time_to_seconds(str(certificate["notAfter"]))
    with loop.outside():
        real_now = time.time()
    if not any(first <= now <= last for now in (time.time(), real_now)):
        code, message = EXPIRED if last < real_now else NOT_YET_VALID
        text = f"[SSL: CERTIFICATE_VERIFY_FAILED] certificate verify failed: {message}"
        error = ssl.SSLCertVerificationError(ssl.SSL_ERROR_SSL, text)
        error.verify_code = code
        error.verify_message = message
        raise error
