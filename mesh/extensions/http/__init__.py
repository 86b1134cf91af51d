"""Checks of HTTP requests that the gateways and the live page share: hosts, callers, limits and TLS."""

__all__: list[str] = []
