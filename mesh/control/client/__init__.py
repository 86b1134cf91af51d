"""The parts of ``Client``: how it finds a member, connects to it, and turns to another."""
