"""The rules of cancels and undos, as a property over generated sagas. It uses the public interface only.

``programs`` writes each saga as source text, in the styles that people use. ``story`` runs a few of them in the
simulator, under cancels and faults. ``services`` is the world outside the nodes, and ``laws`` judges its ledger.

    python -m tests.mesh.extensions.tasks.sagas 0 500     many seeds, and what they reached
    python -m tests.mesh.extensions.tasks.sagas 7         one seed, with its programs and its ledger
"""
