"""Extracts the caller, the protocol version, and the addressed agent and skill from an A2A request."""

import re
from collections.abc import Iterable
from dataclasses import dataclass, replace
from hashlib import blake2b
from typing import Any

from a2a.auth.user import User
from a2a.extensions.common import HTTP_EXTENSION_HEADER, get_requested_extensions
from a2a.server.context import ServerCallContext
from a2a.server.routes.common import ServerCallContextBuilder
from a2a.utils.constants import VERSION_HEADER
from a2a.utils.errors import InternalError, InvalidParamsError, UnsupportedOperationError, VersionNotSupportedError

from gossamer.mesh.core.node import CoreNode
from gossamer.mesh.extensions.http.callers import ANYONE, Caller
from gossamer.mesh.extensions.http.numbers import Rounded, with_integers
from gossamer.mesh.extensions.http.proxies import public_url
from gossamer.mesh.extensions.http.request_checks import CALLER
from gossamer.mesh.integrations.a2a.parts import doubtful_in, parts_of
from gossamer.mesh.integrations.a2a.raw import ENVELOPE, MESSAGE, envelope_of
from gossamer.mesh.integrations.a2a.sdk_repairs import check_request
from gossamer.mesh.integrations.gateway.base.external_functions import as_word
from gossamer.mesh.integrations.gateway.base.mesh_access import NodeAccess, NoSkill, Offer, the_one
from gossamer.mesh.integrations.gateway.base.unknown_fields import refuse_unknown_fields
from gossamer.mesh.integrations.gateway.base.values import NoParameter
from gossamer.mesh.migrations.a2a_callers import FormerNames

VERSION = "1.0"  # the A2A protocol version
LEGACY = "0.3"  # its earlier version
SKILL = "skill"  # in a message's metadata: which of the agent's skills is meant
TARGET = "gossamer.a2a_target"  # the key of the ``Target`` in a request's scope
PATH = re.compile(r"(?:/agents/([^/]+)(?:/skills/([^/]+))?)?(/.*|)", re.DOTALL)


@dataclass(frozen=True, slots=True)
class Target:
    """The agent and the skill that a request is for; "" means all."""

    agent: str = ""
    skill: str = ""

    @classmethod
    def split(cls, path: str) -> tuple[Target, str]:
        """Return the target with which a path begins, and the rest of the path. Extra slashes do not count."""
        found = PATH.fullmatch("".join(f"/{each}" for each in path.split("/") if each))
        assert found is not None
        return cls(found[1] or "", found[2] or ""), found[3] or "/"

    @property
    def path(self) -> str:
        return (self.agent and f"/agents/{self.agent}") + (self.skill and f"/skills/{self.skill}")


@dataclass(frozen=True, slots=True)
class RequestInfo:
    """The caller and the target of one request. ``base`` is the gateway's public URL.

    ``is_known`` is whether callers must authenticate. ``is_legacy``: the client speaks A2A 0.3.
    ``former_name``: see ``FormerNames``.
    """

    node: CoreNode
    caller: Caller
    is_known: bool
    base: str
    target: Target
    is_legacy: bool = False
    former_name: str | None = None

    @property
    def access(self) -> NodeAccess:
        return NodeAccess.for_caller(
            self.node, self.caller, is_known=self.is_known, agent=self.target.agent, former_name=self.former_name
        )

    async def offers(self) -> dict[str, Offer]:
        """Return the skills that are available at this URL, by name."""
        return {name: each for name, each in (await self.access.offers()).items() if self.target.skill in ("", name)}

    def name_for(self, *parts: str) -> str:
        """Return an id for ``parts`` that is the same at any gateway, and unique to this caller."""
        text = "\0".join((self.caller.namespace, self.caller.name, self.target.agent, *parts))
        is_namesake = self.is_known == (self.caller.name == ANYONE)  # of a caller at the other kind of gateway
        return blake2b(text.encode(), digest_size=16, person=b"namesake" if is_namesake else b"").hexdigest()

    def former_name_for(self, *parts: str) -> str | None:
        """Return the id that ``parts`` have under the caller's former name, if it has one."""
        if self.former_name is None:
            return None
        return replace(self, caller=Caller(self.former_name, self.caller.namespace)).name_for(*parts)

    def context(self, headers: dict[str, str], extensions: Iterable[str]) -> Any:
        """Return the SDK's context of this request."""
        return ServerCallContext(
            user=CallerUser(self.caller), state={"info": self, "headers": headers},
            requested_extensions=get_requested_extensions([*extensions]),
        )  # fmt: skip


def info_of(context: Any) -> RequestInfo:
    """Return the caller and the target of a request. gRPC has no paths, so its cards give the path as the tenant."""
    info: RequestInfo = context.state["info"]
    target, rest = Target.split(context.tenant)
    if target.agent and rest == "/" and not info.target.agent:
        context.state["info"] = info = replace(info, target=target)
        context.tenant = ""
    return info


def without_patch(version: str) -> str:
    """Return "1.0" for "1.0.2": only the first two numbers say what a client speaks."""
    return ".".join(version.split(".")[:2])


def version_of(request: Any) -> str:
    """Return the version that an HTTP request names, or ""."""
    return without_patch(request.headers.get(VERSION_HEADER) or request.query_params.get(VERSION_HEADER, ""))


class ContextBuilder(ServerCallContextBuilder):
    """Builds the SDK's context of an HTTP request."""

    def __init__(self, node: CoreNode, former_names: FormerNames, *, is_known: bool) -> None:
        self._node = node
        self._former_names = former_names
        self._is_known = is_known

    def build(self, request: Any) -> Any:
        scope = request.scope
        headers = dict(request.headers)
        version = version_of(request)
        if version not in ("", VERSION, LEGACY):
            raise VersionNotSupportedError(f"A2A {version!r:.40} is not supported here; use {VERSION} or {LEGACY}")
        check_request(request)
        if version:
            headers[VERSION_HEADER.lower()] = version  # the SDK looks only there
        is_legacy = version != VERSION
        caller = scope[CALLER]
        former_name = self._former_names.of(caller.name)
        info = RequestInfo(self._node, caller, self._is_known, public_url(scope), scope[TARGET], is_legacy, former_name)
        return info.context(headers, request.headers.getlist(HTTP_EXTENSION_HEADER))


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


async def wanted(info: RequestInfo, params: Any) -> Offer:
    """Return the skill that a message names, or the only one. Raises an ``A2AError``."""
    named = str(next((each[SKILL] for each in (params.message.metadata, params.metadata) if SKILL in each), ""))
    offers = await info.offers()
    name = named and as_word(named)
    agents = {each.agents for each in offers.values()}
    if not offers or (name and name not in offers and info.target.skill in ("", name)):
        _check_agents(info, name or info.target.skill, has_others=bool(offers))
    if name not in offers and len(agents) == 1 and all(map(takes_messages, offers.values())):
        return next(iter(offers.values()))  # one executor has all these skills, and chooses by itself
    try:
        return the_one(offers, name)
    except NoSkill as wrong:
        raise InvalidParamsError(f'{wrong}. Name one in the metadata of the message: {{"{SKILL}": …}}') from None


def _check_agents(info: RequestInfo, skill: str, *, has_others: bool) -> None:
    """Raise an error if a skill is missing because its agent is offline, or refuses the caller."""
    access = info.access
    access.require_member()
    agents = access.agents(skill)
    if agents and not any(map(access.admits, agents)):
        raise UnsupportedOperationError(
            f"the agent {agents[0].name!r} may be called only by {', '.join(agents[0].callers or ()) or 'no agent'}, "
            "and not through this gateway. Use a gateway on the node of such an agent, or in a process of its own"
        )
    if agents or not has_others:
        named = f" {info.target.agent!r:.200}" if info.target.agent else ""
        having = f" with the skill {skill!r:.200}" if skill else ""
        text = f"no agent{named}{having} is available now. Nothing was sent; try again later"
        raise InternalError(text, data={"cause": "NO_AGENT"})


def takes_messages(offer: Offer) -> bool:
    """Whether the skill is implemented by an ``AgentExecutor``, which reads messages itself."""
    return MESSAGE in offer.arguments.get("properties", {})


def arguments_for(offer: Offer, params: Any, context: Any, context_id: str) -> dict[str, Any]:
    """Convert a request with a message to the arguments of a function. Raises ``InvalidParamsError``."""
    message = params.message
    if takes_messages(offer):
        arguments = {MESSAGE: message.SerializeToString(), "context_id": context_id}
        if offer.card:
            arguments[ENVELOPE] = envelope_of(params, context)
        return arguments
    try:
        given = offer.arguments_from(parts_of(message), message_id=message.message_id, context_id=context_id)
        if not offer.is_imported:  # its server decides
            refuse_unknown_fields(given, offer.arguments)
        return dict(with_integers(given, offer.arguments, doubtful_in(message.parts)))
    except (NoParameter, Rounded) as wrong:
        raise InvalidParamsError(str(wrong)) from None
