"""Yjs rooms: documents that browsers edit over y-websocket, and that a space stores. Start with ``rooms.py``."""

__all__: list[str] = []
