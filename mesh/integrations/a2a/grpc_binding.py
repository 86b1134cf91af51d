"""The gRPC binding of A2A, on an address of its own (the extra ``gossamer[a2a-grpc]``)."""

from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import aclosing, asynccontextmanager, contextmanager, nullcontext
from contextvars import ContextVar
from dataclasses import replace
from typing import Any

import grpc
from a2a.compat.v0_3 import a2a_v0_3_pb2, a2a_v0_3_pb2_grpc
from a2a.compat.v0_3.grpc_handler import CompatGrpcHandler
from a2a.extensions.common import HTTP_EXTENSION_HEADER
from a2a.server.request_handlers.grpc_handler import GrpcHandler, GrpcServerCallContextBuilder
from a2a.types.a2a_pb2_grpc import add_A2AServiceServicer_to_server
from a2a.utils.constants import VERSION_HEADER
from a2a.utils.errors import InvalidParamsError
from cryptography.x509 import load_pem_x509_certificate

from gossamer.mesh.core.node import CoreNode
from gossamer.mesh.extensions.http.admission import Admission, Refused
from gossamer.mesh.extensions.http.callers import Caller
from gossamer.mesh.extensions.http.tls import CLIENT, Tls, name_in
from gossamer.mesh.integrations.a2a.request_info import LEGACY, VERSION, RequestInfo, without_patch
from gossamer.mesh.integrations.a2a.sdk_repairs import check_legacy_bytes
from gossamer.mesh.integrations.a2a.tasks import ACCESS_DENIED
from gossamer.mesh.integrations.gateway.http.request_spans import request_span
from gossamer.mesh.messaging.content.spans import outside_spans
from gossamer.transport.address import split_address

END_S = 2.0  # how long open streams may continue when the server stops
LEGACY_METHODS = f"/{a2a_v0_3_pb2.DESCRIPTOR.package}."  # their names begin with this
CODES = {
    401: grpc.StatusCode.UNAUTHENTICATED,
    403: grpc.StatusCode.PERMISSION_DENIED,
    429: grpc.StatusCode.RESOURCE_EXHAUSTED,
    503: grpc.StatusCode.UNAVAILABLE,
}

_caller: ContextVar[Caller | None] = ContextVar("gossamer.grpc_caller", default=None)


class _Admission(grpc.aio.ServerInterceptor):
    """Admits or refuses each call, and counts it while it runs."""

    def __init__(self, node: CoreNode, admission: Admission) -> None:
        self._node = node
        self._admission = admission

    async def intercept_service(self, continuation: Any, details: Any) -> Any:
        inner = await continuation(details)
        if inner is None:
            return None  # no such method
        version = LEGACY if details.method.startswith(LEGACY_METHODS) else VERSION

        async def one(request: Any, context: Any) -> Any:
            with self._span(details.method, context), await self._admitted(context, version):
                return await inner.unary_unary(request, context)

        async def many(request: Any, context: Any) -> AsyncIterator[Any]:
            with self._span(details.method, context), await self._admitted(context, version):
                async for each in inner.unary_stream(request, context):
                    yield each

        make = grpc.unary_stream_rpc_method_handler if inner.response_streaming else grpc.unary_unary_rpc_method_handler
        run = many if inner.response_streaming else one
        return make(run, inner.request_deserializer, inner.response_serializer)

    def _span(self, method: str, context: Any) -> Any:
        headers = context.invocation_metadata() or ()
        return request_span(self._node, f"a2a {method.rpartition('/')[2]}", headers) or nullcontext()

    async def _admitted(self, context: Any, version: str) -> Any:
        """Return the context manager in which a call runs, or abort a call that is refused."""
        headers = _headers(context)
        try:
            caller, who = await self._admission.admit(headers, _scope(context))
        except Refused as refused:
            await context.abort(CODES[refused.status], str(refused))
        if without_patch(headers.get(VERSION_HEADER.lower()) or version) != version:  # the SDK checks it for HTTP only
            await context.abort(grpc.StatusCode.UNIMPLEMENTED, f"this service supports only A2A {version}")
        return self._running(caller, who)

    @contextmanager
    def _running(self, caller: Caller | None, who: str) -> Iterator[None]:
        _caller.set(caller)
        with self._admission.opened(who):
            yield


def _headers(context: Any) -> dict[str, str]:
    return {key: value for key, value in context.invocation_metadata() or () if isinstance(value, str)}


def _scope(context: Any) -> dict[str, Any]:
    """Return the client's address and certificate, in the form that ``Callers`` and ``Admission`` expect."""
    scope: dict[str, Any] = {"client": (context.peer().rpartition(":")[0],), "state": {}}
    for raw in context.auth_context().get("x509_pem_cert", ())[:1]:
        scope["state"][CLIENT] = name_in(load_pem_x509_certificate(raw))
    return scope


class _ContextBuilder(GrpcServerCallContextBuilder):
    """Builds the SDK's context of a call."""

    def __init__(self, info: Callable[[Caller], RequestInfo], *, is_legacy: bool = False) -> None:
        self._info = info
        self._is_legacy = is_legacy

    def build(self, context: Any) -> Any:
        caller = _caller.get()
        assert caller is not None, "the call was not admitted"
        extensions = (value for key, value in context.invocation_metadata() if key == HTTP_EXTENSION_HEADER.lower())
        return replace(self._info(caller), is_legacy=self._is_legacy).context(_headers(context), extensions)


async def _abort_if_denied(error: Any, context: Any) -> None:
    if error.data == {"cause": ACCESS_DENIED}:
        await context.abort(CODES[403], error.message)


class _Handler(GrpcHandler):
    """The SDK's service, which has no status for a missing grant."""

    async def abort_context(self, error: Any, context: Any) -> None:
        await _abort_if_denied(error, context)
        await super().abort_context(error, context)


class _LegacyHandler(CompatGrpcHandler):
    """The SDK's service of A2A 0.3, with the workarounds of ``sdk_repairs``."""

    async def SendMessage(self, request: Any, context: Any) -> Any:
        await self._check(request, context)
        return await super().SendMessage(request, context)

    async def SendStreamingMessage(self, request: Any, context: Any) -> AsyncIterator[Any]:
        await self._check(request, context)
        async with aclosing(super().SendStreamingMessage(request, context)) as events:
            async for each in events:
                if each.status_update.status.state == a2a_v0_3_pb2.TASK_STATE_INPUT_REQUIRED:
                    each.status_update.final = True
                yield each

    async def abort_context(self, error: Any, context: Any) -> None:
        await _abort_if_denied(error, context)
        await super().abort_context(error, context)

    async def _check(self, request: Any, context: Any) -> None:
        try:
            for part in request.request.content:
                check_legacy_bytes(part.file.file_with_bytes)
        except InvalidParamsError as wrong:
            await self.abort_context(wrong, context)


def _credentials(tls: Tls) -> Any:
    """Return credentials that use the current files of ``tls`` for each new connection."""

    def now() -> Any:
        latest = tls.latest()
        return grpc.ssl_server_certificate_configuration([(latest.key, latest.chain)], latest.clients)

    return grpc.dynamic_ssl_server_credentials(now(), now, tls.clients is not None)


@asynccontextmanager
async def serving_grpc(
    node: CoreNode,
    handler: Any,
    admission: Admission,
    address: str,
    *,
    info: Callable[[Caller], RequestInfo],
    tls: Tls | None = None,
) -> AsyncIterator[str]:
    """Serve calls at ``address`` while the block runs. Yields the address with its port. Raises ``OSError``."""
    server = grpc.aio.server(
        interceptors=[_Admission(node, admission)], maximum_concurrent_rpcs=admission.limits.open_total_max,
        options=[("grpc.max_receive_message_length", admission.limits.body_bytes_max), ("grpc.so_reuseport", 0)],
    )  # fmt: skip
    add_A2AServiceServicer_to_server(_Handler(handler, _ContextBuilder(info)), server)
    legacy = _LegacyHandler(handler, _ContextBuilder(info, is_legacy=True))
    a2a_v0_3_pb2_grpc.add_A2AServiceServicer_to_server(legacy, server)
    try:
        port = server.add_insecure_port(address) if tls is None else server.add_secure_port(address, _credentials(tls))
    except RuntimeError as failed:
        raise OSError(f"cannot listen at {address}: {failed}") from None
    with outside_spans():
        await server.start()
    try:
        yield f"{split_address(address)[0]}:{port}"
    finally:
        await server.stop(END_S)
