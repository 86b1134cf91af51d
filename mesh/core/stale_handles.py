"""A handle is bound to the context that served its namespace when it was made. Another may serve it later."""

from __future__ import annotations

from mesh.base.errors import Closed
from mesh.core.extension import Context


def require_current(context: Context, namespace: str | None) -> None:
    """Raises ``Closed`` unless ``context`` still serves ``namespace``, and ``AccessDenied`` on a node outside it."""
    context.require_open()
    if namespace is not None and context.within(namespace) is not context:
        raise Closed(f"this handle in {namespace!r}", "the namespace has become private: get a new handle")
