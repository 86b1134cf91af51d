"""The promises of tasks, as a property over generated programs and faults. It uses the public interface only.

A case (``case``, ``program``, ``values``) is plain data, which ``generator`` draws. ``simulation`` runs it on a
``cluster`` in the simulator, with ``people`` as its users; ``processes`` runs programs on real nodes (``worker``). In
both the ``interpreter`` records what a task does in a ``ledger`` outside the nodes, and ``laws`` judges that history.

    python -m tests.mesh.extensions.tasks.promises --first 0 --seeds 2000 --jobs 2     many seeds, and what they reached
    python -m tests.mesh.extensions.tasks.promises --seed 7 -v            one case and its timeline
    python -m tests.mesh.extensions.tasks.promises --seed 7 -v --shrink   the same for a smaller case that fails alike
"""
