"""A backend for agents outside of the mesh that speak A2A."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Mapping
from contextlib import aclosing
from ssl import SSLContext
from typing import Any

import httpx
from a2a.client import A2ACardResolver, Client, ClientConfig, create_client
from a2a.client.errors import A2AClientError
from a2a.helpers import new_message
from a2a.types import CancelTaskRequest, GetExtendedAgentCardRequest, GetTaskRequest, Role, SendMessageRequest
from a2a.utils.errors import A2AError
from a2a.utils.signing import SignatureVerificationError, create_signature_verifier
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey
from jwt.exceptions import InvalidKeyError

from mesh.base.loggers import escaping_logger
from mesh.gateway.a2a.cards import BINDINGS
from mesh.gateway.a2a.parts import to_a2a
from mesh.gateway.a2a.replies import ReplyBuilder
from mesh.gateway.a2a.request_info import SKILL
from mesh.gateway.backends.base import NoEndpoint, Reply, Turn, remember
from mesh.gateway.http.outbound import (
    NotAllowed,
    Outbound,
    Token,
    explain_network,
    explain_status,
    own_machine,
    token_now,
    without_secrets,
)
from mesh.transport.identity import NodeId

ALGORITHMS = ["EdDSA", "ES256", "ES384", "RS256", "PS256"]
ANSWER_S = 300.0
CANCEL_S = 5.0  # how long an abandoned turn waits for the agent to cancel its task
POLL_S, POLL_MAX_S = 0.05, 2.0  # between questions about a task that is not streamed; the pause doubles
NO_TASK = "00000000-0000-0000-0000-000000000000"
OUT_OF_USE = (401, 502, 503, 504)  # statuses that concern every request, and not just one method

log = escaping_logger("gossamer.gateway")

Keys = Iterable[str] | Mapping[str, Any]


class A2ABackend:
    """A ``Backend`` for A2A agents outside of the mesh. An address is the URL of an agent.

    - ``keys``: an agent card must be signed by one of these keys. Give node ids, or a mapping from key id to key. Keys
      that the card itself names are ignored.
    - ``allow``: private host names and networks that a card may point to.
    - ``token``: a bearer token, or a function that returns the current one. It is sent only to the host of the address.
    - ``tls``: an SSL context with your own certificate authority or client certificate.

    Internal: ``ask``, ``explain``, ``probe``, ``read_card``.
    """

    def __init__(
        self, *, keys: Keys | None = None, allow: Iterable[str] = (), token: Token = "", tls: SSLContext | None = None
    ) -> None:
        self._check = None if keys is None else create_signature_verifier(_provider(keys), ALGORITHMS)
        self._allow, self._token, self._tls = tuple(allow), token, tls
        self._addresses: dict[str, str] = {}
        self._clients: dict[str, tuple[Client, httpx.AsyncClient, Any]] = {}
        self._tasks: dict[tuple[str, str], str] = {}  # tasks that wait for input, by agent and skill, and by context

    async def register_endpoint(self, name: str, address: str) -> None:
        self._addresses[name] = address

    async def connect(self, name: str) -> str:
        if name not in self._addresses:
            raise NoEndpoint(name)
        if name not in self._clients:
            url = self._addresses[name]
            outbound = Outbound((*self._allow, *own_machine(url)))
            http = outbound.client(httpx, tls=self._tls, auth=_Token(url, self._token), timeout=ANSWER_S)
            try:
                card = await A2ACardResolver(http, url).get_agent_card(signature_verifier=self._check)
                config = ClientConfig(httpx_client=http, supported_protocol_bindings=[*BINDINGS])
                self._clients[name] = await create_client(card, config), http, card
            except BaseException as failed:
                await http.aclose()
                if not isinstance(failed, Exception):
                    raise
                raise NoEndpoint(name, self.explain(failed) or str(failed)) from failed
        return name

    def card(self, name: str) -> Any:
        """Return the agent card of a connected agent."""
        return self._clients[name][2]

    async def read_card(self, name: str) -> Any:
        """Fetch the card of a connected agent again: the extended one, if it has one and there is a token."""
        client, http, _ = self._clients[name]
        card = await A2ACardResolver(http, self._addresses[name]).get_agent_card(signature_verifier=self._check)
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
        """Say why the agent cannot be reached, or return "" if ``failed`` is an answer of the agent."""
        match failed.__cause__ or failed:
            case httpx.HTTPStatusError(response=response) if isinstance(failed, A2AClientError) or _is_out_of_use(
                failed
            ):
                return explain_status(response.status_code, has_token=bool(self._token))
            case httpx.RequestError() as broken:
                return explain_network(broken)
            case NotAllowed() as refused:
                return str(refused)
        if isinstance(failed, SignatureVerificationError):
            return f"its card is not signed by a key that you chose: {failed}"
        return str(failed) if isinstance(failed, NotAllowed) else ""

    async def send(self, connection: str, turn: Turn, *, skill: str = "") -> Reply:
        """Send one turn and return the reply. ``skill`` selects a skill, if the agent supports that.

        A question is answered by the next turn with the same context and skill. A turn without a context answers none.
        """
        return await self.ask(connection, turn, skill, self._tasks, (f"{connection} {skill}", turn.context))

    async def ask(
        self, connection: str, turn: Turn, skill: str, waiting: dict[tuple[str, str], str], key: tuple[str, str]
    ) -> Reply:
        """Like ``send``. ``waiting`` has the id of the task that waits for this turn, if any, under ``key``."""
        client, _, card = self._clients[connection]
        message = new_message([to_a2a(each) for each in turn.parts], role=Role.ROLE_USER)
        message.context_id, message.task_id = turn.context, waiting.pop(key, "")
        if skill:
            message.metadata[SKILL] = skill
        builder = ReplyBuilder(turn.on_part, message.task_id)
        request = SendMessageRequest(message=message)
        if not card.capabilities.streaming and not message.task_id:
            request.configuration.return_immediately = True  # else the task's id comes only at its end
        try:
            await _exchange(client, request, builder)
        except BaseException as failed:
            if message.task_id and builder.is_empty and self.explain(failed):
                remember(waiting, key, message.task_id)  # the answer may be sent again
            elif builder.is_open and (not builder.is_empty or isinstance(failed, asyncio.CancelledError)):
                await self._cancel(connection, builder.task_id)
            raise
        if builder.asks and turn.context:
            remember(waiting, key, builder.task_id)
        elif builder.asks:
            url = without_secrets(self._addresses[connection])
            log.warning(
                "%s asks a question, which only a call with conversation= can answer: its task is cancelled", url
            )
            await self._cancel(connection, builder.task_id)
        return builder.reply()

    async def _cancel(self, connection: str, task_id: str) -> None:
        """Cancel a task whose id no caller has."""
        try:
            async with asyncio.timeout(CANCEL_S):
                await self._clients[connection][0].cancel_task(CancelTaskRequest(id=task_id))
        except Exception as failed:  # noqa: BLE001 - the turn has its own outcome
            url = without_secrets(self._addresses[connection])
            log.warning("the task %.100r of %s is not cancelled, and may still run: %.300r", task_id, url, failed)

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


async def _exchange(client: Client, request: Any, builder: ReplyBuilder) -> None:
    """Send ``request``, and pass what follows to ``builder`` until the task has ended or asks something."""
    async with aclosing(client.send_message(request)) as events:
        async for event in events:
            builder.take(getattr(event, event.WhichOneof("payload")))
    pause = POLL_S
    while builder.is_working:
        await asyncio.sleep(pause)
        pause = min(2 * pause, POLL_MAX_S)
        builder.take(await client.get_task(GetTaskRequest(id=builder.task_id, history_length=0)))


def _is_out_of_use(failed: BaseException) -> bool:
    cause = failed.__cause__
    if isinstance(cause, httpx.HTTPStatusError):
        return cause.response.status_code in OUT_OF_USE
    return isinstance(cause, httpx.RequestError)


def _provider(keys: Keys) -> Callable[[str | None, str | None], Any]:
    """Return a function that looks up a key id among the user's keys. A key URL in the card is ignored."""
    if isinstance(keys, Mapping):
        chosen = dict(keys)
    else:
        chosen = {str(each): Ed25519PublicKey.from_public_bytes(bytes(NodeId.parse(str(each)))) for each in keys}

    def key_of(kid: str | None, _: str | None) -> Any:
        if kid not in chosen:
            raise InvalidKeyError(f"no key {kid!r} was chosen")
        return chosen[kid]

    return key_of


class _Token(httpx.Auth):
    """Sends the token only to the origin of ``url``, because a card may name another host."""

    def __init__(self, url: str, token: Token) -> None:
        self._origin, self._token = httpx.URL(url), token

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
