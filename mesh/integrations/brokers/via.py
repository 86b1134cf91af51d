"""Loop detection for routes: the header ``via`` lists a message's hops, and no route sends it to one of them again.

    via    hops, separated by commas
    hop    a queue, stream or channel: a hash of its address
           a part of a mesh: a hash of the mesh's id, and "/call/NAME" or "/topic/PATTERN" of the route that it left by

A hop names the mesh and not the node, since the way back may be a route of another node.
"""

from hashlib import blake2b
from urllib.parse import quote, unquote

from gossamer.mesh.integrations.brokers.errors import Unusable
from gossamer.mesh.messaging.topics.pattern import ANY, Pattern

VIA = "via"
VIA_CHARS_MAX = 480  # within the 512 bytes that a node takes of metadata that it does not know
PATTERN_CHARS_MAX = 100  # the hop of a longer pattern stands for all topics


def digest(place: bytes) -> str:
    """Return the short hash that identifies a hop."""
    return blake2b(place, digest_size=6).hexdigest()


def call_hop(mesh: bytes, namespace: str, name: str) -> str:
    return f"{digest(mesh)}/call/{quote(f'{namespace}/{name}')}"


def topic_hop(mesh: bytes, pattern: str) -> str:
    text = quote(pattern, safe="*")
    return f"{digest(mesh)}/topic/{text if len(text) <= PATTERN_CHARS_MAX else ANY}"


def has_hop(via: str, hop: str) -> bool:
    return hop in via.split(",")


def has_left_topic(via: str, mesh: bytes, topic: str) -> bool:
    """Whether the message came from a route of this mesh that would send it again if it were on ``topic``."""
    start = topic_hop(mesh, "")
    try:
        patterns = [Pattern(unquote(each.removeprefix(start))) for each in via.split(",") if each.startswith(start)]
    except ValueError:
        return False  # no route has written that
    return any(each.matches(topic) for each in patterns)


def with_hop(via: str, hop: str) -> str:
    """Append a hop to the header. Raises ``Unusable``."""
    if len(longer := f"{via},{hop}" if via else hop) > VIA_CHARS_MAX or not longer.isascii():
        raise Unusable(f"the message header `via` is not ASCII, or would have more than {VIA_CHARS_MAX} characters")
    return longer
