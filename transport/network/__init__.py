"""The real network: TCP, TLS and WebSocket. The simulator replaces it. Begin with ``websocket``."""
