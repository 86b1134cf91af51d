"""Simulated sockets. Only the kernel is replaced, so asyncio's own transports, servers and TLS run unchanged."""
