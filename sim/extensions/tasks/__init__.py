"""Simulator support for durable tasks: ``survives()``, checkers and scenarios."""
