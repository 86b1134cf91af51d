"""Agent cards: describe agents of the mesh to A2A clients, signed with the key of the node that serves them."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, NoReturn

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

from mesh.core.node import CoreNode
from mesh.gateway.a2a.task_view import CONTROL
from mesh.gateway.base.mesh_access import Offer

VERSION = "1.0"  # of the protocol
BINDINGS = ("JSONRPC", "HTTP+JSON")
TEXT, DATA = "text/plain", "application/json"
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
        raise TypeError("the key of a node stays there")

    def private_bytes_raw(self) -> NoReturn:
        self.private_bytes()

    def __copy__(self) -> NodeKey:
        return self

    def __deepcopy__(self, _: Any) -> NodeKey:
        return self


def card(name: str, offers: Iterable[Offer], url: str, *, scheme: str, shows_all: bool = True, grpc: str = "") -> Any:
    """Return the card of one agent, or of all together.

    ``scheme`` is how callers authenticate; see ``Callers``. Without ``shows_all`` the card lists no skills: a client
    must authenticate and request the extended card.
    """
    skills = [_skill(each) for each in offers] if shows_all else []
    interfaces = [AgentInterface(url=url, protocol_binding=each, protocol_version=VERSION) for each in BINDINGS]
    if grpc:
        interfaces.append(AgentInterface(url=grpc, protocol_binding="GRPC", protocol_version=VERSION))
    made = AgentCard(
        name=name, version="1", description=_summary(name, skills), skills=skills,
        supported_interfaces=interfaces,
        capabilities=AgentCapabilities(
            streaming=True, push_notifications=True, extended_agent_card=bool(scheme),
            extensions=[AgentExtension(uri=CONTROL, description="What a task of the mesh does, event by event.")],
        ),
        default_input_modes=[TEXT, DATA], default_output_modes=[TEXT, DATA],
    )  # fmt: skip
    if scheme:
        name, how = SCHEMES.get(scheme, SCHEMES["bearer"])
        made.security_schemes[name].CopyFrom(how)
        made.security_requirements.append(SecurityRequirement(schemes={name: StringList()}))
    return made


def _summary(name: str, skills: list[Any]) -> str:
    return f"{name}, an agent of a mesh" + (f": {', '.join(each.name for each in skills)}" if skills else "")


def _skill(offer: Offer) -> Any:
    text = offer.description or f"The function {offer.name}."
    if parameters := _parameters(offer.arguments):
        text += f"\n\nParameters, as a data part with these fields: {parameters}."
    return AgentSkill(id=offer.name, name=offer.name, description=text, tags=[*offer.tags] or [offer.name])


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
