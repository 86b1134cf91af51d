"""Serialisation and validation of typed values, for tables, messages, calls, tasks, keys and private records.

- ``plain`` and ``packing`` convert objects to plain values and to bytes.
- ``converter`` converts them back to an annotated type, and ``round_trip`` checks what that would lose.
- ``schema`` writes JSON schemas, ``schema_reader`` reads them, and ``validation`` checks a value against one.

msgspec does the work for every type that it supports. The types that it does not support, such as unions of
dataclasses, are taken apart here, down to parts that it does. pydantic and numpy are never imported.
"""
