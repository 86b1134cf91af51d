"""Programs outside of the mesh: A2A and MCP peers, brokers, registries and databases."""

__all__: list[str] = []
