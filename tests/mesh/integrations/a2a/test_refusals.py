"""The status with which each binding of A2A refuses a caller."""

from __future__ import annotations

import pytest

pytest.importorskip("a2a", reason="needs gossamer[a2a]")

import httpx
from google.protobuf.json_format import MessageToDict

from gossamer.a2a import A2AGateway
from gossamer.mesh.extensions.http.callers import Caller
from tests.mesh.extensions.audit.test_callers import BEARER, TOKEN, Hall
from tests.mesh.integrations.a2a.test_a2a import message


async def test_the_body_of_a_refusal_has_its_status() -> None:
    async with (
        Hall().node as node,
        A2AGateway(node, tokens={TOKEN: Caller("ann")}) as gateway,
        httpx.AsyncClient(base_url=gateway.url, headers={"A2A-Version": "1.0"}) as http,
    ):
        for headers, status, name in (({}, 401, "UNAUTHENTICATED"), (BEARER, 403, "PERMISSION_DENIED")):
            for path in ("/message:send", "/message:stream"):
                for skill in ("price", "report", "prices"):
                    response = await http.post(path, json=MessageToDict(message(skill=skill, data={})), headers=headers)
                    assert response.status_code == status, (path, skill)
                    assert response.json()["error"].items() >= {"code": status, "status": name}.items()


async def test_a_missing_grant_over_grpc() -> None:
    grpc = pytest.importorskip("grpc", reason="needs gossamer[a2a-grpc]")
    from a2a.types.a2a_pb2_grpc import A2AServiceStub

    async with (
        Hall().node as node,
        A2AGateway(node, tokens={TOKEN: Caller("ann")}, grpc="127.0.0.1:0") as gateway,
        grpc.aio.insecure_channel(gateway.grpc_address) as channel,
    ):
        call = A2AServiceStub(channel).SendMessage(message(skill="report", data={}), metadata=[*BEARER.items()])
        assert await call.code() == grpc.StatusCode.PERMISSION_DENIED
