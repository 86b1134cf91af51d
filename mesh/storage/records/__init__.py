"""Records: small replicated logs, one for each task, each held by up to three members that it names (its *keepers*).

A write counts when a majority of the keepers has it. ``log`` has the rules and why they are safe, ``keeper`` applies
them on one node, ``reader`` and ``writer`` use them from any node, and ``repair`` keeps the copies complete.
"""

__all__: list[str] = []
