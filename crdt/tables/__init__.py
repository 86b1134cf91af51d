"""Typed tables: a view of an ordinary map, in which each record is a map of its fields.

- ``model`` converts between records and plain values, and ``shape`` chooses the type of each field. ``outline``
  describes a model to a node that lacks its class, and ``outlined_model`` reads that.
- ``expiry`` trims a log, and ``filling`` stores an added field. ``ignored_writes`` and ``unstable_defaults`` find where
  a changed model and its older records do not fit.
- ``trash`` deletes a record so that it can be brought back.
- ``query`` defines what a query means, and ``lookup`` answers it quickly. ``unfit`` logs what it leaves out.
- ``index`` keeps a ``mirror_table`` equal to the records. It holds ``cells``, in the SQLite database of the ``mirror``.
- ``statement`` runs SQL over that, with the columns of ``sql_tables``, and ``sql_results`` converts its rows.
- ``reading``, ``writing`` and ``edits`` connect plain values with the document. ``versions`` prepares a save or a
  revert, and ``authors`` finds who wrote a field.
- ``flat``, ``creating``, ``entry_values`` and ``row_deletes`` do the same for whole records, without building objects.
- ``rows`` joins these into a table of plain values. Programs use ``table``, and get a ``change`` from it.
"""
