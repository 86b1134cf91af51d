"""Durable messages: stored on disk until they are handled."""
