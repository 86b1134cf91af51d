"""URLs of outside servers, with their credentials and TLS settings."""
