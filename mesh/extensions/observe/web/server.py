"""The HTTP server of the live page. It has no timer and no task of its own, so it costs nothing between requests."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path

from aiohttp import web

from gossamer.mesh.control import errors
from gossamer.mesh.control.machine.socket_session import REQUEST_BYTES_MAX
from gossamer.mesh.extensions.http.access import Access, Audience
from gossamer.mesh.extensions.http.admission import Refused
from gossamer.mesh.extensions.http.server import serving_app
from gossamer.mesh.extensions.observe.web import json_values, typed_values
from gossamer.mesh.extensions.observe.web.api import Api

STATIC = Path(__file__).with_name("static")
TYPES = {".html": "text/html", ".css": "text/css", ".js": "text/javascript", ".svg": "image/svg+xml"}
PROMETHEUS = "text/plain; version=0.0.4; charset=utf-8"

BODY_S = 30.0  # time limit for a body to arrive

# Even if markup from a peer reached the page, the browser would neither run it nor load anything from elsewhere.
HEADERS = {
    "Content-Security-Policy": (
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; "
        "form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'"
    ),
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Cache-Control": "no-store",
}


Handler = Callable[[web.Request, str], Awaitable[web.Response]]


@asynccontextmanager
async def serving(address: str, access: Access, api: Api) -> AsyncIterator[str]:
    """Serve the page during the block, and yield its URL. Raises ``OSError`` if it cannot listen at ``address``."""
    # A page that was closed leaves no work in the node.
    async with serving_app(_Routes(access, api).application(), address, access.tls, cancels_handlers=True) as url:
        yield url


class _Routes:
    def __init__(self, access: Access, api: Api) -> None:
        self._access = access
        self._api = api
        self._files = {each.relative_to(STATIC).as_posix(): each for each in STATIC.rglob("*") if each.suffix in TYPES}

    def application(self) -> web.Application:
        app = web.Application(client_max_size=REQUEST_BYTES_MAX)
        app.router.add_get("/healthz", self._checked(self._health, "probes"))
        app.router.add_get("/readyz", self._checked(self._readiness, "probes"))
        app.router.add_get("/metrics", self._checked(self._metrics, "scrapers"))
        app.router.add_post("/api/{name}", self._checked(self._request))
        app.router.add_get("/{file:.*}", self._checked(self._file, "anyone"))
        return app

    def _checked(
        self, handler: Handler, audience: Audience = "callers"
    ) -> Callable[[web.Request], Awaitable[web.Response]]:
        async def handle(request: web.Request) -> web.Response:
            try:
                async with self._access.admitted(request, audience) as caller:
                    response = await handler(request, caller)
            except Refused as refused:
                response = _json({"error": str(refused), "remedy": ""}, refused.status)
                response.headers.update(refused.headers)
            except errors.ControlError as failed:
                status = 503 if isinstance(failed, errors.NoNode | errors.Unanswered) else 422
                if isinstance(failed, errors.Refused) and failed.kind == "AccessDenied":
                    status = 403
                response = _json({"error": failed.text, "remedy": failed.remedy}, status)
            response.headers.update(HEADERS)
            return response

        return handle

    async def _health(self, request: web.Request, caller: str) -> web.Response:
        return web.Response(text="ok\n")

    async def _readiness(self, request: web.Request, caller: str) -> web.Response:
        reason = await self._api.readiness(agents="agents" in request.query)
        return web.Response(text=f"{reason or 'ok'}\n", status=503 if reason else 200)

    async def _metrics(self, request: web.Request, caller: str) -> web.Response:
        text = await self._api.metrics()
        return web.Response(body=text.encode(), headers={"Content-Type": PROMETHEUS})

    async def _request(self, request: web.Request, caller: str) -> web.Response:
        if request.content_type != "application/json":  # other types need no CORS preflight
            raise Refused(415, "send JSON, with Content-Type: application/json")
        try:
            async with asyncio.timeout(BODY_S):
                fields = typed_values.loads(await request.read())
        except TimeoutError:
            raise Refused(408, "the request did not arrive in time") from None
        except web.HTTPRequestEntityTooLarge:
            raise Refused(413, f"a request must be at most {REQUEST_BYTES_MAX} bytes") from None
        except ValueError as wrong:
            raise Refused(400, f"the request body is not valid JSON: {wrong}") from None
        if not isinstance(fields, dict):
            raise Refused(400, "send the fields of the request as a JSON object")
        return _json(await self._api.answer(request.match_info["name"], fields, caller))

    async def _file(self, request: web.Request, caller: str) -> web.Response:
        if (path := self._files.get(request.match_info["file"] or "index.html")) is None:
            raise Refused(404, "there is no such page: open /")
        return web.Response(body=path.read_bytes(), content_type=TYPES[path.suffix], charset="utf-8")


def _json(value: object, status: int = 200) -> web.Response:
    return web.Response(text=json_values.dumps(value), status=status, content_type="application/json")
