"""The certificate of a listener, as an independent parser reads it."""

import asyncio

from cryptography import x509

from gossamer.transport.network.certificate import binding_of, client_context, server_context


async def test_a_listener_presents_a_new_valid_self_signed_certificate():
    context, binding = server_context()
    async with await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.1", 0, ssl=context) as server:
        _, writer = await asyncio.open_connection(*server.sockets[0].getsockname(), ssl=client_context())
        presented = writer.get_extra_info("ssl_object").getpeercert(binary_form=True)
        writer.close()
        await writer.wait_closed()

    certificate = x509.load_der_x509_certificate(presented)
    certificate.verify_directly_issued_by(certificate)
    assert certificate.version is x509.Version.v3
    assert certificate.subject.rfc4514_string() == "CN=gossamer"
    assert certificate.not_valid_before_utc.year == 2000
    assert certificate.not_valid_after_utc.year == 9999
    assert binding_of(presented) == binding != server_context()[1]
