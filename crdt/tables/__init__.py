"""Typed tables: a view of an ordinary map, in which each record is a map of its fields.

- ``model`` converts between records and plain values, and ``shape`` chooses the type of each field. ``outline``
  describes a model to a node that lacks its class, and ``outlined_model`` reads that.
- ``expiry`` trims a log, and ``filling`` stores an added field. ``ignored_writes`` and ``unstable_defaults`` find where
  a changed model and its older records do not fit.
- ``reading``, ``writing`` and ``edits`` connect plain values with the document. ``versions`` prepares a save or a
  revert, and ``authors`` finds who wrote a field.
- ``query`` defines what a query means, and ``index`` answers it quickly. ``unfit`` logs what it leaves out.
- ``rows`` joins these into a table of plain values. Programs use ``table``, and get a ``change`` from it.
"""
