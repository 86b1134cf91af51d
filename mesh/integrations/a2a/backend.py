"""A backend for agents outside of the mesh that speak A2A."""

import asyncio
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from ssl import SSLContext
from typing import Any
from urllib.parse import urlsplit

import httpx
from a2a.client import A2ACardResolver, Client, ClientConfig, create_client
from a2a.client.errors import A2AClientError
from a2a.helpers import new_message
from a2a.types import CancelTaskRequest, GetExtendedAgentCardRequest, GetTaskRequest, Role, SendMessageRequest
from a2a.utils.constants import AGENT_CARD_WELL_KNOWN_PATH
from a2a.utils.errors import (
    A2AError,
    ContentTypeNotSupportedError,
    InvalidParamsError,
    InvalidRequestError,
    UnsupportedOperationError,
)
from a2a.utils.signing import SignatureVerificationError, create_signature_verifier
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey
from jwt.exceptions import InvalidKeyError

from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.integrations.a2a.cards import BINDINGS
from gossamer.mesh.integrations.a2a.exchange import exchange, keep_error_data
from gossamer.mesh.integrations.a2a.parts import to_a2a
from gossamer.mesh.integrations.a2a.replies import ReplyBuilder
from gossamer.mesh.integrations.a2a.request_info import SKILL
from gossamer.mesh.integrations.a2a.task_view import CONTROL
from gossamer.mesh.integrations.gateway.backends.base import CONTEXTS_MAX, NoEndpoint, Reply, Turn
from gossamer.mesh.integrations.gateway.backends.http_errors import explain_response
from gossamer.mesh.integrations.gateway.http.outbound import (
    NotAllowed,
    Outbound,
    Token,
    explain_network,
    own_machine,
    token_now,
    without_secrets,
)
from gossamer.mesh.integrations.gateway.http.retry_after import pause_behind
from gossamer.transport.bounded_dict import BoundedDict
from gossamer.transport.identity import NodeId

ALGORITHMS = ["EdDSA", "ES256", "ES384", "RS256", "PS256"]
ANSWER_S = 300.0
CANCEL_S = 5.0  # how long an abandoned turn waits for the agent to cancel its task
NO_TASK = "00000000-0000-0000-0000-000000000000"
OUTAGE_STATUSES = (401, 429, 502, 503, 504)  # statuses that concern every request, and not just one method
REFUSALS = (ContentTypeNotSupportedError, InvalidParamsError, InvalidRequestError, UnsupportedOperationError)

log = escaping_logger("gossamer.gateway")

Keys = Iterable[str] | Mapping[str, Any]


@dataclass(slots=True)
class Position:
    """The state of a conversation: the agent's id for it, and the task that waits for an answer."""

    context: str = ""
    task_id: str = ""
    question: str = ""  # see ``ReplyBuilder.question``


class Unsent(A2AClientError):
    """No connection could be made, so the agent has not received the message."""


class A2ABackend:
    """A ``Backend`` for A2A agents outside of the mesh. An address is the URL of an agent, or of its card.
    A URL needs no ``register_endpoint``: it is its own name.

    - ``keys``: an agent card must be signed by one of these keys. Give node ids, or a mapping from key id to key. Keys
      that the card itself names are ignored.
    - ``allow``: private host names and networks that a card may point to.
    - ``token``: a bearer token, or a function that returns the current one. It is sent only to the host of the address.
    - ``tls``: an SSL context with your own certificate authority or client certificate.
    - ``timeout``: how many seconds an agent may be silent during a request.

    Internal: ``ask``, ``explain``, ``probe``, ``read_card``.
    """

    def __init__(
        self,
        *,
        keys: Keys | None = None,
        allow: Iterable[str] = (),
        token: Token = "",
        tls: SSLContext | None = None,
        timeout: float = ANSWER_S,
    ) -> None:
        self._check = None if keys is None else create_signature_verifier(_provider(keys), ALGORITHMS)
        self._allow = (allow,) if isinstance(allow, str) else tuple(allow)
        self._token = token
        self._tls = tls
        self._timeout = timeout
        self._addresses: dict[str, str] = {}
        self._clients: dict[str, tuple[Client, httpx.AsyncClient, Any]] = {}
        # Tasks that wait for input, each with its question, by agent and skill, and by context.
        self._tasks: BoundedDict[tuple[str, str], tuple[str, str]] = BoundedDict(CONTEXTS_MAX)
        # The agent's own id for each context.
        self._contexts: BoundedDict[tuple[str, str], str] = BoundedDict(CONTEXTS_MAX)

    async def register_endpoint(self, name: str, address: str) -> None:
        self._addresses[name] = address

    async def connect(self, name: str) -> str:
        if name.startswith(("http://", "https://")):
            self._addresses.setdefault(name, name)
        if name not in self._addresses:
            raise NoEndpoint(name)
        if name not in self._clients:
            url = self._addresses[name]
            outbound = Outbound((*self._allow, *own_machine(url)))
            http = outbound.client(
                httpx, tls=self._tls, server=url, auth=_Token(url, self._token), timeout=self._timeout
            )
            try:
                card = await self._fetch_card(http, url)
                config = ClientConfig(httpx_client=http, supported_protocol_bindings=[*BINDINGS])
                keep_error_data(client := await create_client(card, config))
                self._clients[name] = client, http, card
            except BaseException as failed:
                await http.aclose()
                if not isinstance(failed, Exception):
                    raise
                raise NoEndpoint(name, self.explain(failed) or str(failed)) from failed
        return name

    async def _fetch_card(self, http: httpx.AsyncClient, url: str) -> Any:
        *others, last = (A2ACardResolver(http, each, "") for each in card_urls(url))
        for resolver in others:
            try:
                return await resolver.get_agent_card(signature_verifier=self._check)
            except A2AClientError as failed:
                if pause_behind(failed) is not None:
                    raise
        return await last.get_agent_card(signature_verifier=self._check)

    def card(self, name: str) -> Any:
        """Return the agent card of a connected agent."""
        return self._clients[name][2]

    async def read_card(self, name: str) -> Any:
        """Fetch the card of a connected agent again: the extended one, if it has one and there is a token."""
        client, http, _ = self._clients[name]
        card = await self._fetch_card(http, self._addresses[name])
        if self._token and card.capabilities.extended_agent_card:
            try:
                return await client.get_extended_agent_card(
                    GetExtendedAgentCardRequest(), signature_verifier=self._check
                )
            except (A2AError, SignatureVerificationError) as failed:
                if _is_out_of_use(failed) or not card.skills:
                    raise
        return card

    async def probe(self, name: str) -> None:
        """Raise the SDK's error if the agent refuses the token or does not answer. Its card is often public."""
        try:
            await self._clients[name][0].get_task(GetTaskRequest(id=NO_TASK))
        except A2AError as failed:
            if _is_out_of_use(failed):
                raise

    def explain(self, failed: BaseException) -> str:
        """Return why the agent cannot be reached, or return "" if ``failed`` is an answer of the agent."""
        match failed.__cause__ or failed:
            case httpx.HTTPStatusError(response=response) if isinstance(failed, A2AClientError) or _is_out_of_use(
                failed
            ):
                return explain_response(response, response.content, has_token=bool(self._token))
            case httpx.RequestError() as broken:
                return explain_network(broken)
            case NotAllowed() as refused:
                return str(refused)
        if isinstance(failed, SignatureVerificationError):
            return f"the agent card is not signed by a trusted key: {failed}"
        return str(failed) if isinstance(failed, NotAllowed) else ""

    async def send(self, connection: str, turn: Turn, *, skill: str = "") -> Reply:
        """Send one turn and return the reply. ``skill`` selects a skill, if the agent supports that.

        A question is answered by the next turn with the same context and skill. A turn without a context answers none.
        """
        whole = (connection, turn.context)
        one = (f"{connection} {skill}", turn.context)
        position = Position(self._contexts.get(whole, turn.context), *self._tasks.pop(one, ("", "")))
        try:
            return await self.ask(connection, turn, skill, position)
        finally:
            self._contexts.set_newest(whole, position.context)
            if position.task_id:
                self._tasks.set_newest(one, (position.task_id, position.question))

    async def ask(self, connection: str, turn: Turn, skill: str, position: Position) -> Reply:
        """Like ``send``, in a conversation whose state is ``position``. That is updated, also if this raises."""
        client, _, card = self._clients[connection]
        message = new_message([to_a2a(each) for each in turn.parts], role=Role.ROLE_USER)
        message.context_id = position.context
        message.task_id = position.task_id
        position.task_id = ""
        if skill:
            message.metadata[SKILL] = skill
        is_mesh = any(each.uri == CONTROL for each in card.capabilities.extensions)
        builder = ReplyBuilder(turn.on_part, message.task_id, is_mesh=is_mesh, on_void=turn.on_void)
        request = SendMessageRequest(message=message)
        if not card.capabilities.streaming and not message.task_id:
            request.configuration.return_immediately = True  # else the task's id comes only at its end
        try:
            await exchange(client, request, builder)
        except BaseException as failed:
            is_cancelled = isinstance(failed, asyncio.CancelledError)
            if message.task_id and not is_cancelled and (builder.is_empty or builder.asks):
                position.task_id = message.task_id  # the answer may be corrected, or sent again
                if isinstance(failed, A2AError) and not self.explain(failed):
                    question = position.question
                    now = await self._look_at(client, position, is_mesh=is_mesh)
                    is_still_open = now.asks and position.question == question
                    if is_still_open and _is_refusal(failed) and turn.on_refusal is not None:
                        turn.on_refusal()
                    return Reply.of_refusal(failed, now)
            elif builder.is_open:
                await self._cancel(connection, builder.task_id)
            elif builder.is_empty and isinstance(failed.__cause__, httpx.ConnectError | httpx.ConnectTimeout):
                raise Unsent(str(failed)) from failed.__cause__
            raise
        finally:
            if turn.context and builder.context:
                position.context = builder.context
        if builder.asks and turn.context:
            if builder.refusal is not None and builder.question == position.question and turn.on_refusal is not None:
                turn.on_refusal()
            position.task_id = builder.task_id
            position.question = builder.question
        elif builder.asks:
            url = without_secrets(self._addresses[connection])
            log.warning(
                "%s asks a question, which only a call with conversation= can answer: its task is cancelled", url
            )
            await self._cancel(connection, builder.task_id)
        return builder.reply()

    async def _look_at(self, client: Client, position: Position, *, is_mesh: bool) -> Reply:
        """Return the reply of a task that has refused an answer, and forget it if it has ended."""
        builder = ReplyBuilder(None, is_mesh=is_mesh)
        try:
            builder.take(await client.get_task(GetTaskRequest(id=position.task_id, history_length=0)))
        except A2AError as failed:
            if _is_out_of_use(failed):
                return Reply()
        position.question = builder.question
        if not builder.is_open:
            position.task_id = ""
        return Reply() if builder.is_empty else builder.reply()

    async def _cancel(self, connection: str, task_id: str) -> None:
        """Cancel a task whose id no caller has."""
        try:
            async with asyncio.timeout(CANCEL_S):
                await self._clients[connection][0].cancel_task(CancelTaskRequest(id=task_id))
        except Exception as failed:  # noqa: BLE001 - the turn has its own outcome
            url = without_secrets(self._addresses[connection])
            log.warning("the task %.100r of %s could not be cancelled, and may still run: %.300r", task_id, url, failed)

    async def health_check(self, name: str) -> bool:
        try:
            await self.connect(name)
            return True
        except NoEndpoint:
            return False

    async def close(self) -> None:
        for client, http, _ in self._clients.values():
            await client.close()
            await http.aclose()
        self._clients.clear()


def card_urls(url: str) -> list[str]:
    """Return the URLs at which to look for the card, in order. ``url`` is that of an agent or of its card."""
    given = urlsplit(url)
    below = given._replace(path=given.path.rstrip("/") + AGENT_CARD_WELL_KNOWN_PATH).geturl()
    if not given.path.endswith(".json"):
        return [below]
    return [url] if "/.well-known/" in given.path else [below, url]


def _is_refusal(failed: A2AError) -> bool:
    """Whether the agent has rejected a message. After any other error, the message may still take effect."""
    return isinstance(failed, REFUSALS) and (failed.data or {}).get("cause") != "NO_QUORUM"


def _is_out_of_use(failed: BaseException) -> bool:
    cause = failed.__cause__
    if isinstance(cause, httpx.HTTPStatusError):
        return cause.response.status_code in OUTAGE_STATUSES
    return isinstance(cause, httpx.RequestError)


def _provider(keys: Keys) -> Callable[[str | None, str | None], Any]:
    """Return a function that looks up a key id among the user's keys. A key URL in the card is ignored."""
    if isinstance(keys, Mapping):
        chosen = dict(keys)
    else:
        ids = [str(keys)] if isinstance(keys, str | NodeId) else map(str, keys)
        chosen = {each: Ed25519PublicKey.from_public_bytes(bytes(NodeId.parse(each))) for each in ids}

    def key_of(kid: str | None, _: str | None) -> Any:
        if kid not in chosen:
            raise InvalidKeyError(f"the key {kid!r} is not trusted")
        return chosen[kid]

    return key_of


class _Token(httpx.Auth):
    """Sends the token only to the origin of ``url``, because a card may name another host."""

    def __init__(self, url: str, token: Token) -> None:
        self._origin = httpx.URL(url)
        self._token = token

    def auth_flow(self, request: Any) -> Any:
        target = request.url
        is_same = (target.scheme, target.host, target.port) == (
            self._origin.scheme,
            self._origin.host,
            self._origin.port,
        )
        if is_same and (token := token_now(self._token)):
            request.headers["authorization"] = f"Bearer {token}"
        yield request
