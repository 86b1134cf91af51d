"""Who belongs to a mesh by invitation, and with which rights: pure code. Start with ``trust.py``."""
