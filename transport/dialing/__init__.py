"""Decides which peers to dial and accept, and when. It does no I/O. Begin with ``dialer``."""
