"""The live page of a mesh, and ``/metrics``, ``/healthz`` and ``/readyz``.

In each node, ``extension`` collects the links of the members, and ``control`` answers what only the page asks.
``server`` serves the files in ``static`` and passes the page's requests on to the control socket of a node: ``access``
decides who may send them, and ``api`` which ones there are.
"""

__all__: list[str] = []
