"""Typed values: what tables, messages, calls, tasks, keys and private records carry.

- to plain values and bytes: ``plain`` and ``packing``
- back to an annotated type: ``converter``; what that would lose: ``round_trip``
- JSON schemas: ``schema`` writes them, ``schema_reader`` reads them, ``validation`` checks a value against one

msgspec does the work for every type that it supports. The types that it does not support, such as unions of
dataclasses, are taken apart here, down to parts that it does. pydantic and numpy are never imported.
"""
