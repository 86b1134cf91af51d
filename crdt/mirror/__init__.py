"""The mirror: a local SQLite copy of a document's tables, on which their queries and SQL statements run.

It has one row for each record. A write only notes the id of its record, and the next query brings those rows up to
date. ``crdt/tables`` defines what a query means, and this package answers its requests.

Invariants
----------

- The mirror is derived, and can always be built again. No merge depends on it.
- SQLite decides only what it decides as Python would. It returns the other records as *doubtful*, and the reader
  decides them with their class.

Reading order
-------------

1. ``mirror.py`` is the copy of one document, and ``mirror_database.py`` is its SQLite database.
2. ``index.py`` keeps a ``mirror_table.py`` equal to the records of one table.
3. ``lookup.py`` answers the requests of a table's readers.
4. ``statement.py`` checks a caller's SQL, and ``statement_run.py`` runs it.
"""
