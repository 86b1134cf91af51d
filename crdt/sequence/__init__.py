"""The state of texts and lists: a sequence CRDT in which concurrent insertions get the same order on all replicas.

Read it from the bottom up. Each module imports only those before it:

    span, author    runs of elements, and the operations that inserted them
    leaf_index      finds a span by one of its elements
    spans           finds a span by its position, and packs those that edits no longer use
    fugue           the tree that defines their order
    edits, purge    the operations that insert, remove, and discard tombstones
    union, columns  joins and snapshots
    sequence        all of that as the ``Store`` of a document
    moves, nested   what a list adds: moves, and objects as elements

``successors`` serves cursors. ``difference`` and ``arranging`` turn a new text or a new order into few edits.
"""
