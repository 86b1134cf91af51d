"""Typed tables: a view of an ordinary map, in which each record is a map of its fields.

``model`` converts between records and plain values, and chooses the type of each field. ``reading`` and ``writing``
connect plain values with the document, ``index`` answers queries, and ``table`` is what programs use.
"""

__all__: list[str] = []
