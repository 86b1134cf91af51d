"""The internals of ``Client``: finding a member, connecting to it, and failing over to another."""
