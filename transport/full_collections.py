"""The former place of ``FullCollections``."""

from .switch_interval import FullCollections

__all__ = ["FullCollections"]
