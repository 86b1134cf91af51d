"""Tables that SQL has declared with ``CREATE TABLE``. Their rows are ordinary records, and so are their statements.

- ``syntax`` and ``ddl`` read the statements, and ``declaration`` merges those of several replicas.
- ``layout`` has a table's columns and its key, from which the id of each record follows.
- ``catalog`` stores the statements in a document, and ``commit`` writes the ``changeset`` of a transaction there.
  ``migrated_rows`` finds what a migration overwrites, and ``skipped_migrations`` one that has missed all rows.
- ``derived_database`` keeps a SQLite database equal to the records, with a ``derived_table`` for each, which writes its
  ``table_rows``. ``derived_schema`` lets it hold rows that a merge has made duplicates, and ``report`` lists those.
- ``generated_keys`` has the integer keys that no two replicas share.
"""
