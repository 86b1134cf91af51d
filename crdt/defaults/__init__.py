"""Defaults: initial values that lose to every write, and appear only once however many replicas declare them.

A program cannot just write a value that is missing at its start, since it may not have received the others' writes yet.
Defaults solve this with ordinary operations, so the join needs no special rule.

1. ``declared`` writes each leaf, even a list, as a register with the lowest timestamp. A hidden register, its *mark*,
   records the path, and whether the default has been replaced or deleted.
2. The first edit of a default list, set, text, counter or flag expands the register into that object (``copies``).
3. An outdated replica may bring a deleted default back, or expand one a second time. Each writer that receives
   such a change repairs it before the program can read it (``reconciliation``, ``duplicates``).
"""
