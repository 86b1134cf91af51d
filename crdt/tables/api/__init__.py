"""What programs and nodes use of a table. These modules join the records of ``crdt/tables`` with ``crdt/mirror``."""
