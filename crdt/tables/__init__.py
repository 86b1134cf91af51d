"""Typed tables: a view of an ordinary map, in which each record is a map of its fields.

Programs think in records of their own classes, and expect to query them as in a database. A document offers registers,
maps, lists, sets, texts and counters. This package translates between the two, so that concurrent edits of different
fields both survive, and a query does not have to build every record.

Design
------

A write passes through three layers. The *model*, which is the class of the records, converts a record to plain values.
The *shape* of each field chooses the replicated type that stores it. Then the difference between the old and the new
values becomes ordinary operations of the document. A map cannot tell an empty list from a missing one, and keeps no
trace of a delete. So a table also writes hidden registers, its *marks*, which list the records and their parts.

Queries run on the *mirror*, a local SQLite copy of the records (``crdt/mirror``). A query is a generator of requests,
so the same code runs on a node, in a process that reads the mirror's file, and in a remote client.

Invariants
----------

- Stored records are read without their model. So all versions of an app read the same values, and a node can serve the
  tables of a client whose classes it lacks.
- Each record is read back before it is written, so a table stores nothing that it could not return.
- An edit writes only what it has changed, so the concurrent edits of others stay.
- A fast path gives the same results and operations as ``reading.py`` and ``writing.py``, which define them.
- The package is pure. Its logger, locks and temporary files are injected through ``host.py``.

Rejected alternatives
---------------------

- A replicated type for tables. Replicas, snapshots and tools would each need code for it.
- One register for each record. Of two concurrent edits, one would be lost even if they changed different fields.
- A query language and indexes of our own. SQLite has both, and users know its SQL.
- Unique values across members. That would need coordination, so ``unique=`` refuses local writes, and lists the
  duplicates that a merge has made.

Reading order
-------------

1. ``api/table.py`` is what programs use, and ``api/rows.py`` is the same table with plain values.
2. ``model.py`` converts records, and ``shape.py`` chooses the type of each field.
3. ``reading.py`` has the rules of the marks. ``writing.py`` and ``edits.py`` write by them.
4. ``merging.py`` is the three-way merge of ``save``, for which ``matching.py`` pairs the items of lists.
5. ``query.py`` defines what a query means, and ``table_reader.py`` makes its requests.
6. ``columns.py`` derives the cells that the mirror has for a record.
7. ``outline.py`` describes a model to a node that lacks its class, and ``audit.py`` finds where the two disagree.
8. ``flat.py``, ``creating.py``, ``entry_values.py`` and ``row_deletes.py`` are the fast paths for whole records.

``trash.py``, ``expiry.py``, ``filling.py`` and ``api/unique.py`` each add one feature. The tables that SQL declares are
in ``crdt/declared``.
"""
