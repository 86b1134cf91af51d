"""Typed values, through all that carries them."""
