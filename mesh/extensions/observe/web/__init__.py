"""The live page (the web dashboard of a mesh), and ``/metrics``, ``/healthz`` and ``/readyz``.

In each node, ``extension`` collects the links of the members, and ``control`` answers what only the page asks.
``server`` serves the files in ``static`` and passes the page's requests on to the control socket of a node. ``api``
lists those requests, and ``own_token`` makes the token that they need by default.

``static`` has one JavaScript module for each view, written with Preact and htm. There is no build step: edit a file,
and reload. ``pytest -m slow tests/mesh/extensions/observe/web`` drives the page in Chromium.
"""
