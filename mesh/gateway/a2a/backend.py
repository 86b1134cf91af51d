"""A backend for agents outside of the mesh that speak A2A."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from ssl import SSLContext
from typing import Any

import httpx
from a2a.client import A2ACardResolver, Client, ClientConfig, create_client
from a2a.helpers import new_message
from a2a.types import Role, SendMessageRequest, TaskState
from a2a.utils.signing import SignatureVerificationError, create_signature_verifier
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey
from jwt.exceptions import InvalidKeyError

from mesh.gateway.a2a.cards import BINDINGS
from mesh.gateway.a2a.parts import from_a2a, to_a2a
from mesh.gateway.a2a.request_info import SKILL
from mesh.gateway.a2a.task_view import ENDED
from mesh.gateway.backends.base import NoEndpoint, Reply, Turn, remember
from mesh.gateway.http.outbound import Outbound, own_machine
from mesh.messaging.content.part import Part
from mesh.transport.identity import NodeId

ALGORITHMS = ["EdDSA", "ES256", "ES384", "RS256", "PS256"]
GOOD = frozenset(
    {TaskState.TASK_STATE_COMPLETED, TaskState.TASK_STATE_INPUT_REQUIRED, TaskState.TASK_STATE_AUTH_REQUIRED}
)
ANSWER_S = 300.0

Keys = Iterable[str] | Mapping[str, Any]


class A2ABackend:
    """A ``Backend`` for A2A agents outside of the mesh. An address is the URL of an agent.

    - ``keys``: an agent card must be signed by one of these keys. Give node ids, or a mapping from key id to key. Keys
      that the card itself names are ignored.
    - ``allow``: private host names and networks that a card may point to.
    - ``token``: a bearer token, sent only to the host of the address.
    - ``tls``: an SSL context with your own certificate authority or client certificate.
    """

    def __init__(
        self, *, keys: Keys | None = None, allow: Iterable[str] = (), token: str = "", tls: SSLContext | None = None
    ) -> None:
        self._check = None if keys is None else create_signature_verifier(_provider(keys), ALGORITHMS)
        self._allow, self._token, self._tls = tuple(allow), token, tls
        self._addresses: dict[str, str] = {}
        self._clients: dict[str, tuple[Client, httpx.AsyncClient, Any]] = {}
        self._tasks: dict[tuple[str, str], str] = {}  # tasks that wait for input, by agent and context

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
            except Exception as failed:
                await http.aclose()
                if isinstance(failed, SignatureVerificationError):
                    raise NoEndpoint(name, f"its card is not signed by a key that you chose: {failed}") from None
                raise NoEndpoint(name, str(failed)) from failed
        return name

    def card(self, name: str) -> Any:
        """Return the agent card of a connected agent."""
        return self._clients[name][2]

    async def send(self, connection: str, turn: Turn, *, skill: str = "") -> Reply:
        """Send one turn and return the reply. ``skill`` selects a skill, if the agent supports that."""
        key = (connection, turn.context)
        message = new_message([to_a2a(each) for each in turn.parts], role=Role.ROLE_USER)
        message.context_id, message.task_id = turn.context, self._tasks.pop(key, "")
        if skill:
            message.metadata[SKILL] = skill
        builder = _ReplyBuilder(turn.on_part)
        async for event in self._clients[connection][0].send_message(SendMessageRequest(message=message)):
            builder.take(getattr(event, event.WhichOneof("payload")))
        if builder.asks:
            remember(self._tasks, key, builder.task_id)
        return builder.reply()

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


class _ReplyBuilder:
    """Assembles an agent's reply from its events."""

    def __init__(self, on_part: Callable[[Part], None] | None) -> None:
        self._on_part = on_part
        self._parts: list[Part] = []
        self._status: Any = None
        self._raw: Any = None
        self.task_id = ""

    def take(self, event: Any) -> None:
        self._raw = event
        match type(event).__name__:
            case "Message":
                self._add(event.parts)
            case "Task":
                self.task_id, self._status = event.id, event.status
                for artifact in event.artifacts:
                    self._add(artifact.parts)
            case "TaskArtifactUpdateEvent":
                self._add(event.artifact.parts)
            case "TaskStatusUpdateEvent":
                self.task_id, self._status = event.task_id, event.status

    def _add(self, parts: Iterable[Any]) -> None:
        for part in map(from_a2a, parts):
            self._parts.append(part)
            if self._on_part is not None:
                self._on_part(part)

    @property
    def asks(self) -> bool:
        return self._status is not None and self._status.state in GOOD and self._status.state not in ENDED

    def reply(self) -> Reply:
        status_parts = [] if self._status is None else [from_a2a(each) for each in self._status.message.parts]
        if self._status is not None and self._status.state not in GOOD:
            text = "".join(each.text or "" for each in status_parts)
            return Reply(self._raw, error=text or f"the task is {TaskState.Name(self._status.state)}")
        if self._raw is None:
            return Reply(error="the agent said nothing")
        return Reply.of(
            [*self._parts, *(status_parts if self.asks or not self._parts else ())], self._raw, asks=self.asks
        )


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

    def __init__(self, url: str, token: str) -> None:
        self._origin, self._token = httpx.URL(url), token

    def auth_flow(self, request: Any) -> Any:
        target = request.url
        if self._token and (target.scheme, target.host, target.port) == (
            self._origin.scheme, self._origin.host, self._origin.port,
        ):  # fmt: skip
            request.headers["authorization"] = f"Bearer {self._token}"
        yield request
