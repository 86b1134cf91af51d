"""URLs of outside servers, with their credentials and TLS settings."""

__all__: list[str] = []
