"""SQL connections to a shared data directory, by PEP 249. ``gossamer.dbapi`` has the public names.

Statements run in SQLite, on a file that the directory's node derives from the declared tables. A transaction takes the
space's turn and SQLite's write lock, so constraints, upserts and savepoints are SQLite's own. Its commit reads what has
changed, rolls SQLite back, and sends that to the node, which alone commits to the file.

- ``connection`` and ``cursor`` have the interface of ``sqlite3``, and ``session`` runs their statements.
  ``scripts`` groups those of ``executescript``.
- ``statements`` and ``pragmas`` tell what a statement does, and ``inserts`` makes it generate keys.
- ``client_file`` opens the file, and ``class_tables`` reads the tables that have a class.
- ``transaction`` holds the turn, ``schema_changes`` runs its DDL, and ``capture`` finds its changes.
- ``migrations`` tells which commits have to lose to the concurrent work of users.
- ``loose_references`` enforces the foreign keys that SQLite cannot, after a merge has left duplicates.
- ``node_calls`` has the requests, and ``clients`` the clients that ``connect`` has opened.
"""
