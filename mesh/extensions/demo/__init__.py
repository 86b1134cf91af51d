"""``gossamer demo``: real nodes on this machine, under faults."""

__all__: list[str] = []
