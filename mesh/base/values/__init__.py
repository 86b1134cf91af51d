"""Converts between plain values and annotated types, and describes the types as JSON schemas.

msgspec does the work for every type that it supports. The types that it does not support, such as unions of
dataclasses, are taken apart here, down to parts that it does. pydantic and numpy are never imported.
"""

__all__: list[str] = []
