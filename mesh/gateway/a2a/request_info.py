"""The caller of a request, the agent it is for, and which tasks the caller may see."""

from __future__ import annotations

from dataclasses import dataclass
from hashlib import blake2b
from typing import Any

from a2a.auth.user import User
from a2a.extensions.common import HTTP_EXTENSION_HEADER, get_requested_extensions
from a2a.server.context import ServerCallContext
from a2a.server.routes.common import ServerCallContextBuilder
from a2a.utils.errors import InvalidParamsError

from mesh.core.node import CoreNode
from mesh.gateway.a2a.raw import MESSAGE
from mesh.gateway.base.mesh_access import NodeAccess, NoSkill, Offer, the_one
from mesh.gateway.base.values import NoParameter, to_arguments
from mesh.gateway.http.callers import Caller
from mesh.gateway.http.request_checks import CALLER

SKILL = "skill"  # in a message's metadata: which of the agent's skills is meant


@dataclass(frozen=True, slots=True)
class RequestInfo:
    """The caller and the target of one request.

    ``agent`` and ``skill`` come from the URL; "" means all. ``base`` is the gateway's URL, as the caller wrote it.
    ``is_known`` is whether callers must authenticate.
    """

    caller: Caller
    agent: str
    base: str
    is_known: bool
    skill: str = ""

    async def offers(self, node: CoreNode) -> dict[str, Offer]:
        """Return the skills that are available at this URL, by name."""
        found = await NodeAccess(node, self.caller.namespace).offers()
        return {
            name: each
            for name, each in found.items()
            if (not self.agent or self.agent in each.agents) and self.skill in ("", name)
        }

    def name_for(self, *parts: str) -> str:
        """Return an id for ``parts`` that is the same at any gateway, and unique to this caller."""
        text = "\0".join((self.caller.namespace, self.caller.name, self.agent, *parts))
        return blake2b(text.encode(), digest_size=16).hexdigest()


class ContextBuilder(ServerCallContextBuilder):
    """Builds the SDK's context of a request."""

    def __init__(self, *, is_known: bool) -> None:
        self._is_known = is_known

    def build(self, request: Any) -> Any:
        caller = request.scope[CALLER]
        agent, skill = (request.path_params.get(each, "") for each in ("agent", "skill"))
        info = RequestInfo(caller, agent, base_of(request), self._is_known, skill)
        return ServerCallContext(
            user=CallerUser(caller), state={"info": info, "headers": dict(request.headers)},
            requested_extensions=get_requested_extensions(request.headers.getlist(HTTP_EXTENSION_HEADER)),
        )  # fmt: skip


def base_of(request: Any) -> str:
    """Return the URL that the caller used. Behind a load balancer it is another address, perhaps with TLS."""
    is_secure = "https" in (request.url.scheme, request.headers.get("x-forwarded-proto"))
    return f"{'https' if is_secure else 'http'}://{request.headers['host']}"


class CallerUser(User):
    """A caller, in the form that the SDK expects."""

    def __init__(self, caller: Caller) -> None:
        self._caller = caller

    @property
    def is_authenticated(self) -> bool:
        return True

    @property
    def user_name(self) -> str:
        return self._caller.name


async def wanted(info: RequestInfo, node: CoreNode, params: Any) -> Offer:
    """Return the skill that a message names, or the only one. Raises ``InvalidParamsError``."""
    named = (each[SKILL] for each in (params.message.metadata, params.metadata) if SKILL in each)
    try:
        return the_one(await info.offers(node), str(next(named, "")))
    except NoSkill as wrong:
        raise InvalidParamsError(f'{wrong}. Name one in the metadata of the message: {{"{SKILL}": …}}') from None


def takes_messages(offer: Offer) -> bool:
    """Whether the skill is implemented by an ``AgentExecutor``, which reads messages itself."""
    return MESSAGE in offer.arguments.get("properties", {})


def arguments_for(offer: Offer, message: Any, parts: Any, context_id: str) -> dict[str, Any]:
    """Convert a message to the arguments of a function. Raises ``InvalidParamsError``."""
    if takes_messages(offer):
        return {MESSAGE: message.SerializeToString(), "context_id": context_id}
    also = {"message_id": message.message_id, "context_id": context_id}
    try:
        return to_arguments(parts, offer.arguments, also)
    except NoParameter as wrong:
        raise InvalidParamsError(str(wrong)) from None
