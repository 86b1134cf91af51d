"""Typed tables: a view of an ordinary map, in which each record is a map of its fields.

``model`` converts between records and plain values, and ``shape`` chooses the type of each field. ``reading``,
``writing`` and ``edits`` connect plain values with the document. ``index`` answers queries, and programs use ``table``.
"""
