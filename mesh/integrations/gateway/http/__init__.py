"""The HTTP layer of both protocols: a server on the node's loop, authentication, limits, and checks of addresses.

``endpoint`` is one gateway, and ``server`` listens. ``request_checks`` and ``admission`` run before every request.
``proxies`` finds its public address. ``callers``, ``oidc`` and ``tls`` identify the caller. ``outbound`` checks the
addresses that a gateway connects to.
"""

__all__ = ["admission", "callers", "endpoint", "outbound", "proxies", "request_checks", "server", "tls"]
