"""What all adapters share: URLs, passwords and TLS, the choice of a driver, and the supervisor of its connection."""

__all__: list[str] = []
