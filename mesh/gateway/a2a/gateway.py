"""``A2AGateway``: the address at which A2A clients reach the agents of the mesh."""

from __future__ import annotations

import json
import re
from collections.abc import AsyncIterator, Iterable
from contextlib import AsyncExitStack, asynccontextmanager
from hashlib import sha256
from typing import Any
from urllib.parse import quote

from a2a.server.request_handlers.response_helpers import agent_card_to_dict, build_error_response
from a2a.server.routes import create_jsonrpc_routes, create_rest_routes
from a2a.utils.constants import AGENT_CARD_WELL_KNOWN_PATH
from a2a.utils.error_handlers import build_rest_error_payload
from a2a.utils.errors import ContentTypeNotSupportedError, InvalidRequestError
from sse_starlette import EventSourceResponse
from starlette.applications import Starlette
from starlette.responses import JSONResponse, Response
from starlette.routing import Mount, Route

from mesh.core.node import CoreNode
from mesh.gateway.a2a.cards import card, signed
from mesh.gateway.a2a.handler import Handler
from mesh.gateway.a2a.push import Push
from mesh.gateway.a2a.push_targets import PushTargets
from mesh.gateway.a2a.request_info import ContextBuilder, RequestInfo, base_of
from mesh.gateway.a2a.tasks import Tasks
from mesh.gateway.base.mesh_access import Offer
from mesh.gateway.http.endpoint import Endpoint, callers_of
from mesh.gateway.http.request_checks import CALLER, App
from mesh.gateway.http.server import beside
from mesh.transport.address import read_address

AGENT, SKILL = "/agents/{agent}", "/agents/{agent}/skills/{skill}"
RPC = re.compile(r"(/agents/[^/]+(/skills/[^/]+)?)?/?")  # the paths of the JSON-RPC binding
CARD_S = 60  # how long clients may cache a card
PING_S = 3.0  # on an idle stream: by default, the SDK's client gives up after 5 s of silence


class A2AGateway(Endpoint):
    """An HTTP server that offers the agents of the mesh to A2A clients.

    All agents together are at ``url``, one agent is at ``url/agents/NAME``, and one skill is at
    ``url/agents/NAME/skills/SKILL``. Any gateway serves any agent, wherever it runs. ``Endpoint`` describes the
    options.
    """

    def __init__(
        self, node: CoreNode, address: str = "127.0.0.1:0", *, grpc: str | None = None, **options: Any
    ) -> None:
        """``grpc``: also serve the gRPC binding, at this address."""
        super().__init__(node, address, **options)
        if grpc is not None:
            known = {each: options.get(each) for each in ("tokens", "tls")}
            callers_of(address=read_address(grpc), no_auth=options.get("no_auth", False), **known)
        self._grpc, self.grpc_address = grpc, ""

    public = (AGENT_CARD_WELL_KNOWN_PATH,)

    @asynccontextmanager
    async def _application(self) -> AsyncIterator[App]:
        targets = PushTargets(self._node)
        tasks = Tasks(self._node)
        handler = Handler(self._node, tasks, targets, self._outbound, self._described)
        reception = ContextBuilder(is_known=self.is_known)
        routes: list[Any] = []
        for prefix in (SKILL, AGENT, ""):
            routes.append(Route(f"{prefix}{AGENT_CARD_WELL_KNOWN_PATH}", self._card, methods=["GET"]))
            for path in filter(None, (prefix, f"{prefix}/")):
                routes += create_jsonrpc_routes(handler, path, reception)
            routes += create_rest_routes(handler, reception, path_prefix=prefix)
        routes.sort(key=lambda each: isinstance(each, Mount))  # last: they take any path for the name of a tenant
        routes = [_with_keep_alive(each) for each in routes]
        async with AsyncExitStack() as opened:
            if self._grpc is not None:
                from mesh.gateway.a2a.grpc_binding import serving_grpc

                serving = serving_grpc(handler, self._admission, self._grpc, is_known=self.is_known, tls=self._tls)
                self.grpc_address = await opened.enter_async_context(serving)
            push = Push(self._node, tasks, targets, self._outbound)
            await opened.enter_async_context(beside(push.run()))
            yield Starlette(routes=routes)

    def _explain(self, path: str, status: int, text: str) -> Any:
        """Return a refusal in the format that the SDK's clients expect."""
        error = ContentTypeNotSupportedError(text) if status == 415 else InvalidRequestError(text)
        if RPC.fullmatch(path):
            return build_error_response(None, error)
        return build_rest_error_payload(error)

    async def _card(self, request: Any) -> Any:
        """Serve an agent card. A client without a required token learns only where to send one."""
        agent, skill = (request.path_params.get(each, "") for each in ("agent", "skill"))
        info = RequestInfo(request.scope[CALLER], agent, base_of(request), self.is_known, skill)
        if info.caller is None:
            return _answer(self._signed(info, (), shows_all=False), request)
        made = await self._described(info)
        if agent and not made.skills:
            what = f"no agent {agent!r}" + (f" with a skill {skill!r}" if skill else "")
            return JSONResponse({"error": f"there is {what} now"}, status_code=404)
        return _answer(made, request)

    async def _described(self, info: RequestInfo) -> Any:
        offers = await info.offers(self._node)
        return self._signed(info, offers.values())

    def _signed(self, info: RequestInfo, offers: Iterable[Offer], *, shows_all: bool = True) -> Any:
        path = SKILL if info.skill else AGENT if info.agent else ""
        url = info.base + path.format(agent=quote(info.agent, ""), skill=quote(info.skill, ""))
        name, scheme = info.agent or self._node.mesh_name, self._admission.callers.scheme
        return signed(self._node, card(name, offers, url, scheme=scheme, shows_all=shows_all, grpc=self.grpc_address))


def _with_keep_alive(route: Any) -> Any:
    """Wrap ``route``, so that its idle streams send a keep-alive comment."""
    if isinstance(route, Mount):
        return Mount(route.path, routes=[_with_keep_alive(each) for each in route.routes])

    async def answer(request: Any) -> Any:
        response = await route.endpoint(request)
        if isinstance(response, EventSourceResponse):
            response.ping_interval = PING_S
        return response

    return Route(route.path, answer, methods=route.methods)


def _answer(made: Any, request: Any) -> Any:
    """Return a card, or status 304 if the client already has it."""
    body = agent_card_to_dict(made)
    tag = f'"{sha256(json.dumps(body, sort_keys=True).encode()).hexdigest()}"'
    headers = {"ETag": tag, "Cache-Control": f"private, max-age={CARD_S}"}
    if request.headers.get("if-none-match") == tag:
        return Response(status_code=304, headers=headers)
    return JSONResponse(body, headers=headers)
