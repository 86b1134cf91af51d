"""Derives and validates machine names. A machine is a failure domain: its members are assumed to fail together."""

from collections.abc import Sequence
from hashlib import blake2b

MACHINE_CHARS_MAX = 253  # as in the name of a host, or of a node of Kubernetes
HASH_BYTES = 6


def is_machine(name: object) -> bool:
    """Whether ``name`` is a valid name for a machine."""
    return isinstance(name, str) and 0 < len(name) <= MACHINE_CHARS_MAX and name.isprintable() and name == name.strip()


def check_machine(name: object) -> None:
    """Raises ``TypeError`` and ``ValueError`` for a wrong argument ``machine``."""
    if name is not None and not isinstance(name, str):
        raise TypeError(f"machine must be str, not {type(name).__name__}")
    if name is not None and not is_machine(name):
        raise ValueError(
            f"machine must have 1 to {MACHINE_CHARS_MAX} printable characters without surrounding spaces, "
            f"got {name!r:.80}"
        )


def machine_from(ids: Sequence[str], mesh_id: bytes) -> str:
    """The name for a machine with these ids, or "" without any. It differs in each mesh, and does not reveal them."""
    if not ids:
        return ""
    return blake2b("\0".join(ids).encode(), digest_size=HASH_BYTES, key=mesh_id).hexdigest()
