"""Decides who belongs to a mesh by invitation, and with which rights. It does no I/O.

Start with ``statements.py``, which has what can be signed. ``trust.py`` derives members and rights from those
statements, ``gate.py`` applies them in a handshake, and ``policy.py`` maps each action to the right that it needs.
"""
