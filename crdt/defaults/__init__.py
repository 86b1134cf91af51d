"""Defaults: initial values that lose to every write, and are there once however many replicas declare them.

They consist of ordinary operations, so a replica needs no rule of its own to join them.

1. ``declared`` writes each leaf, a list too, as a register with the lowest timestamp. A mark remembers its path, and
   whether it has been replaced or deleted.
2. The first edit of a default list, set, text, counter or flag expands the register into that object (``copies``).
3. A replica that has not heard of the others may bring a deleted default back, or expand one a second time. Each
   writer that receives this removes it before the program can read it (``reconciliation``). Only the author of a
   second copy moves its letters, and subtracts it from a counter.
"""
