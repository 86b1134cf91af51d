"""Agent cards: describe agents of the mesh to A2A clients, signed with the key of the node that serves them."""

from collections.abc import Collection, Mapping
from typing import Any, NoReturn
from urllib.parse import quote

from a2a.types import (
    AgentCapabilities,
    AgentCard,
    AgentExtension,
    AgentInterface,
    AgentSkill,
    HTTPAuthSecurityScheme,
    MutualTlsSecurityScheme,
    SecurityRequirement,
    SecurityScheme,
    StringList,
)
from a2a.utils.signing import create_agent_card_signer
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey

from gossamer.mesh.core.node import CoreNode
from gossamer.mesh.integrations.a2a.request_info import LEGACY, VERSION, Target, takes_messages
from gossamer.mesh.integrations.a2a.task_view import CONTROL
from gossamer.mesh.integrations.gateway.base.mesh_access import Offer

BINDINGS = ("JSONRPC", "HTTP+JSON")
TEXT = "text/plain"
DATA = "application/json"
SCHEMES = {
    "bearer": ("token", SecurityScheme(http_auth_security_scheme=HTTPAuthSecurityScheme(scheme="bearer"))),
    "mtls": ("certificate", SecurityScheme(mtls_security_scheme=MutualTlsSecurityScheme())),
}


class NodeKey(Ed25519PrivateKey):
    """A node's key, for packages that sign with a key object. It never leaves the node."""

    def __init__(self, node: CoreNode) -> None:
        self._node = node

    def sign(self, data: Any) -> bytes:
        return self._node.sign_token(bytes(data).decode("ascii"))

    def public_key(self) -> Ed25519PublicKey:
        return Ed25519PublicKey.from_public_bytes(bytes(self._node.id))

    def private_bytes(self, *_: Any) -> NoReturn:
        raise TypeError("a node's private key cannot be exported")

    def private_bytes_raw(self) -> NoReturn:
        self.private_bytes()

    def __copy__(self) -> NodeKey:
        return self

    def __deepcopy__(self, _: Any) -> NodeKey:
        return self


def interfaces(base: str, target: Target, grpc: str, *, with_legacy: bool) -> list[Any]:
    """Return the ways to reach ``target`` at the gateway with the URL ``base``, and the gRPC address ``grpc`` or ""."""
    found = []
    for version in (VERSION, LEGACY) if with_legacy else (VERSION,):
        url = base + quote(target.path)
        found += [AgentInterface(url=url, protocol_binding=each, protocol_version=version) for each in BINDINGS]
        if grpc and (version == VERSION or not target.agent):  # A2A 0.3 has no tenant to name the agent
            tenant = target.path.removeprefix("/")
            found.append(AgentInterface(url=grpc, protocol_binding="GRPC", protocol_version=version, tenant=tenant))
    return found


def card(name: str, offers: Collection[Offer], ways: list[Any], *, scheme: str, is_one: bool) -> Any:
    """Return the card of one agent (``is_one``), or of all together. ``ways`` are its interfaces.

    ``scheme`` is how callers authenticate; see ``Callers``. An executor keeps the description in its own card.
    """
    skills = [_skill(each) for each in offers]
    made = AgentCard(
        name=name, version="1", description=_summary(name, skills), skills=skills, supported_interfaces=ways,
        capabilities=AgentCapabilities(
            streaming=True, push_notifications=True, extended_agent_card=bool(scheme),
            extensions=[AgentExtension(uri=CONTROL, description="What a task of the mesh does, event by event.")],
        ),
    )  # fmt: skip
    if is_one and (own := next((AgentCard.FromString(each.card) for each in offers if each.card), None)) is not None:
        own.ClearField("skills")
        made.MergeFrom(own)
    for modes in (made.default_input_modes, made.default_output_modes):
        modes.extend([] if modes else [TEXT, DATA])
    if scheme:
        name, how = SCHEMES.get(scheme, SCHEMES["bearer"])
        made.security_schemes[name].CopyFrom(how)
        made.security_requirements.append(SecurityRequirement(schemes={name: StringList()}))
    return made


def _summary(name: str, skills: list[Any]) -> str:
    return f"{name}, an agent of a mesh" + (f": {', '.join(each.name for each in skills)}" if skills else "")


def own_card(whole: Any, skill: Any) -> bytes:
    """Return what the directory holds of an executor's card with one skill: nothing about its former server."""
    kept = AgentCard()
    kept.CopyFrom(whole)
    for each in ("supported_interfaces", "security_schemes", "security_requirements", "signatures", "skills"):
        kept.ClearField(each)
    kept.capabilities.CopyFrom(AgentCapabilities(extensions=whole.capabilities.extensions))
    kept.skills.append(skill)
    kept.skills[0].ClearField("security_requirements")
    return bytes(kept.SerializeToString())


def _skill(offer: Offer) -> Any:
    text = offer.description or f"The function {offer.name}."
    if not takes_messages(offer) and (parameters := _parameters(offer.arguments)):
        text += f"\n\nParameters, as a data part with these fields: {parameters}."
    made = AgentSkill(id=offer.name, name=offer.name, description=text)
    for own in AgentCard.FromString(offer.card).skills:
        made.MergeFrom(own)
    made.tags.extend([] if made.tags else [*offer.tags] or [offer.name])
    return made


def _parameters(schema: Mapping[str, Any]) -> str:
    required = schema.get("required", ())
    return ", ".join(
        f"{name} ({each.get('type', 'any')}{'' if name in required else ', optional'})"
        for name, each in schema.get("properties", {}).items()
        if isinstance(each, dict)
    )


def signed(node: CoreNode, made: Any) -> Any:
    """Return ``made`` with the node's signature. Its ``kid`` is the node's id."""
    header = {"kid": str(node.id), "alg": "EdDSA", "typ": "JOSE"}
    return create_agent_card_signer(NodeKey(node), header)(made)
