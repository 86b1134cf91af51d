"""``A2AGateway``: the address at which A2A clients reach the agents of the mesh."""

import asyncio
import json
from collections.abc import AsyncIterator, Collection
from contextlib import AsyncExitStack, asynccontextmanager
from email.utils import formatdate
from functools import lru_cache
from hashlib import sha256
from typing import Any
from urllib.parse import urlsplit

from a2a.server.request_handlers.response_helpers import agent_card_to_dict, build_error_response
from a2a.server.routes import create_jsonrpc_routes, create_rest_routes
from a2a.utils.constants import AGENT_CARD_WELL_KNOWN_PATH, VERSION_HEADER
from a2a.utils.error_handlers import build_rest_error_payload
from a2a.utils.errors import ContentTypeNotSupportedError, InternalError, InvalidRequestError
from sse_starlette import EventSourceResponse
from starlette.applications import Starlette
from starlette.responses import JSONResponse, Response
from starlette.routing import Mount, Route

from gossamer.mesh.core.node import CoreNode
from gossamer.mesh.extensions.agents.extension import AgentsExtension
from gossamer.mesh.extensions.http.callers import Caller, token_file_of
from gossamer.mesh.extensions.http.proxies import public_url
from gossamer.mesh.extensions.http.request_checks import CALLER, App
from gossamer.mesh.integrations.a2a.cards import card, interfaces, signed
from gossamer.mesh.integrations.a2a.handler import Handler
from gossamer.mesh.integrations.a2a.push import Push
from gossamer.mesh.integrations.a2a.push_targets import PushTargets
from gossamer.mesh.integrations.a2a.request_info import TARGET, VERSION, ContextBuilder, RequestInfo, Target, version_of
from gossamer.mesh.integrations.a2a.sdk_repairs import is_legacy_message_stream, prepare, with_final
from gossamer.mesh.integrations.a2a.task_origins import SPACE
from gossamer.mesh.integrations.a2a.tasks import ACCESS_DENIED, Tasks
from gossamer.mesh.integrations.gateway.base.mesh_access import Offer
from gossamer.mesh.integrations.gateway.http.endpoint import Endpoint, callers_of
from gossamer.mesh.integrations.gateway.http.server import beside
from gossamer.mesh.migrations.a2a_callers import FormerNames
from gossamer.transport.address import read_address

CARDS = (AGENT_CARD_WELL_KNOWN_PATH, "/.well-known/agent.json")  # some clients of A2A 0.3 ask for the second
CARD_S = 60  # how long clients may cache a card
PING_S = 3.0  # on an idle stream: by default, the SDK's client gives up after 5 s of silence
ALL_INTERFACES = ("0.0.0.0", "[::]", "::")
STATUS_NAMES = {
    401: "UNAUTHENTICATED", 403: "PERMISSION_DENIED", 408: "DEADLINE_EXCEEDED", 413: "RESOURCE_EXHAUSTED",
    429: "RESOURCE_EXHAUSTED", 503: "UNAVAILABLE",
}  # fmt: skip


class A2AGateway(Endpoint):
    """An HTTP server that offers the agents of the mesh to A2A clients.

    All agents together are at ``url``, one agent is at ``url/agents/NAME``, and one skill is at
    ``url/agents/NAME/skills/SKILL``. Any gateway serves any agent, wherever it runs. ``Endpoint`` describes the
    options.

    A request without ``A2A-Version`` is served as one of A2A 0.3. Cards are signed with the node's key, whose ``kid``
    is the node's id, and the signature covers only the fields of 1.0. If callers need a token, only those that send one
    see the skills. gRPC needs the extra ``a2a-grpc``, and its tenant names the agent, as in ``agents/planner``.

    - A message that is sent again begins no second task, until the client has used the id of the first.
    - ``InternalError`` with the cause ``NO_AGENT`` means that nothing was sent, so the client may try again.
    - A capability that streams appears as a task that ends with its connection and is not listed. ``GetTask`` has up to
      128 KiB of its output, for the last 100 streams of a node. ``SubscribeToTask`` follows it from any gateway.
    - When a task runs again after a failure, an update without ``append`` replaces its artifact ``output``.
    - An answer is read by the ``returns=`` of its question. Late answers are refused for the first 500 questions.
    - ``ListTasks`` searches the newest 20,000 tasks and 20,000 open ones, and lacks those that only unreachable members
      have. If these are at least three and half of all, it fails with the cause ``LIST_INCOMPLETE``.
    """

    def __init__(
        self, node: CoreNode, address: str = "127.0.0.1:0", *, grpc: str | None = None, legacy_cards: bool = True,
        keep_output: bool = False, **options: Any,
    ) -> None:  # fmt: skip
        """``grpc``: also serve the gRPC binding, at this address.

        ``legacy_cards``: add the fields of A2A 0.3 to a card, unless its request names version 1.0. Its clients
        need them, and strict validators of 1.0 refuse them.

        ``keep_output``: keep a task's artifact ``output`` even if it equals the artifact ``result``. By default it is
        emptied then, so that clients that join all artifacts have the answer once.
        """
        super().__init__(node, address, **options)
        if grpc is not None:
            no_auth = options.get("no_auth", False)
            callers_of(options.get("tokens"), read_address(grpc), no_auth=no_auth, tls=options.get("tls"))
        self._grpc = grpc
        self.grpc_address = ""
        self._legacy_cards = legacy_cards
        self._keep_output = keep_output

    public = CARDS
    _protocol = "a2a"

    @asynccontextmanager
    async def _application(self) -> AsyncIterator[App]:
        targets = PushTargets(self._node)
        tasks = Tasks(self._node, keep_output=self._keep_output)
        self._handler = handler = Handler(self._node, tasks, targets, self._outbound, self._extended_card)
        context = AgentsExtension.of(self._node).context
        self._former_names = FormerNames(context, SPACE, token_file_of(self._admission.callers))
        await self._former_names.record()
        contexts = ContextBuilder(self._node, self._former_names, is_known=self.is_known)
        routes = [
            *(Route(each, self._card, methods=["GET"]) for each in CARDS),
            Route("/", self._card, methods=["GET"]),  # Go's client takes an address with a path for that of the card
            *map(_watched, create_jsonrpc_routes(handler, "/", contexts, enable_v0_3_compat=True)),
            *map(_watched, create_rest_routes(handler, contexts, enable_v0_3_compat=True)),
        ]
        async with AsyncExitStack() as opened:
            if self._grpc is not None:
                from gossamer.mesh.integrations.a2a.grpc_binding import serving_grpc

                serving = serving_grpc(
                    self._node, handler, self._admission, self._grpc, info=self._grpc_info, tls=self._tls
                )
                self.grpc_address = await opened.enter_async_context(serving)
            push = Push(self._node, tasks, targets, self._outbound)
            await opened.enter_async_context(beside(push.run()))
            yield _ByTarget(routes)

    def _before_close(self) -> None:
        self._handler.stopping.begin()

    def _grpc_info(self, caller: Caller) -> RequestInfo:
        base = str(self._proxies.fixed or self.url)
        former_name = self._former_names.of(caller.name)
        return RequestInfo(self._node, caller, self.is_known, base, Target(), former_name=former_name)

    def _explain(self, path: str, status: int, text: str) -> Any:
        """Return a refusal in the format that the SDK's clients expect."""
        error = {415: ContentTypeNotSupportedError, 503: InternalError}.get(status, InvalidRequestError)(text)
        if Target.split(path)[1] == "/":
            return build_error_response(None, error)
        return _with_status(build_rest_error_payload(error), status)

    async def _card(self, request: Any) -> Any:
        """Serve an agent card. A client without a required token learns only where to send one."""
        caller = request.scope[CALLER]
        base = public_url(request.scope)
        target = request.scope[TARGET]
        offers = {} if caller is None else await RequestInfo(self._node, caller, self.is_known, base, target).offers()
        if caller is not None and target.agent and not offers:
            what = f"no agent {target.agent!r}" + (f" with a skill {target.skill!r}" if target.skill else "")
            return JSONResponse({"error": f"{what} is available now"}, status_code=404)
        with_legacy = self._legacy_cards and version_of(request) != VERSION
        return _answer(self._signed(base, target, offers.values(), with_legacy=with_legacy), request)

    async def _extended_card(self, info: RequestInfo) -> Any:
        return self._signed(info.base, info.target, (await info.offers()).values(), with_legacy=info.is_legacy)

    def _signed(self, base: str, target: Target, offers: Collection[Offer], *, with_legacy: bool) -> Any:
        host, colon, port = self.grpc_address.rpartition(":")
        if host in ALL_INTERFACES:
            host = f"[{host}]" if ":" in (host := urlsplit(base).hostname or "") else host
        ways = interfaces(base, target, host + colon + port, with_legacy=with_legacy)
        name = target.agent or self._node.mesh_name
        scheme = self._admission.callers.scheme
        return signed(self._node, card(name, offers, ways, scheme=scheme, is_one=bool(target.agent)))


class _ByTarget:
    """Serves ``routes`` under the path of each agent and skill. Its own ``routes`` are for ``RequestChecks``."""

    def __init__(self, routes: list[Any]) -> None:
        self._app = Starlette(routes=routes)
        self.routes = [
            Route((target.path + each.path).rstrip("/") or "/", self)
            for target in (Target(), Target("{agent}"), Target("{agent}", "{skill}"))
            for each in routes
            if isinstance(each, Route)
        ]

    async def __call__(self, scope: Any, receive: Any, send: Any) -> None:
        app: Any = self._app
        if scope["type"] == "http":
            target, path = Target.split(scope["path"].removeprefix(scope["root_path"]))
            scope = {**scope, "root_path": "", "path": path, TARGET: target}
            if ".well-known" in (target.agent, target.skill):
                text = "the client dropped the last path segment of the agent's URL: end the address with a slash"
                app = JSONResponse({"error": text}, status_code=404)
        await app(scope, receive, send)


def _watched(route: Any) -> Any:
    """Wrap ``route``: a request ends when its client disconnects, and an idle stream sends a keep-alive comment."""
    if isinstance(route, Mount):
        return Mount(route.path, routes=[_watched(each) for each in route.routes])

    async def answer(request: Any) -> Any:
        await prepare(request)
        answering = asyncio.create_task(route.endpoint(request))
        leaving = asyncio.create_task(request.receive())
        try:
            await asyncio.wait((answering, leaving), return_when=asyncio.FIRST_COMPLETED)
        finally:
            answering.cancel()
            leaving.cancel()
            await asyncio.wait((answering, leaving))
        response = Response(status_code=499) if answering.cancelled() else answering.result()
        if isinstance(response, EventSourceResponse):
            response.ping_interval = PING_S
            if is_legacy_message_stream(request):
                response.body_iterator = with_final(response.body_iterator)
        elif isinstance(response, JSONResponse) and response.status_code == 400:
            match body := json.loads(bytes(response.body)):
                case {"error": {"details": [{"metadata": {"cause": cause}}]}} if cause == ACCESS_DENIED:
                    return JSONResponse(_with_status(body, 403), 403, media_type=response.media_type)
        return response

    return Route(route.path, answer, methods=route.methods)


def _with_status(body: Any, status: int) -> Any:
    """Return an error of HTTP+JSON with a status for which the SDK has no error."""
    error = body["error"]
    return {"error": {**error, "code": status, "status": STATUS_NAMES.get(status, error["status"])}}


def _answer(made: Any, request: Any) -> Any:
    """Return a card, or status 304 if the client already has it."""
    body = {"skills": [], **agent_card_to_dict(made)}
    tag = f'"{sha256(json.dumps(body, sort_keys=True).encode()).hexdigest()}"'
    headers = {"ETag": tag, "Cache-Control": f"private, max-age={CARD_S}", "Vary": f"{VERSION_HEADER}, Authorization"}
    if request.headers.get("if-none-match") == tag:
        return Response(status_code=304, headers=headers)
    return JSONResponse(body, headers={**headers, "Last-Modified": _first_served(tag)})


@lru_cache(1024)
def _first_served(tag: str) -> str:
    """Return when this process first served the card with this tag. One that it has forgotten counts as new."""
    return formatdate(usegmt=True)
