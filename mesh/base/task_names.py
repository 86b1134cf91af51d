"""The names of requests and stores that a node needs before it loads tasks."""

FORWARD = "mesh/tasks/forward"  # see ``mesh/work/tasks/store/forwarding.py``
IMPORT_ASK = "mesh/records"  # the request of format 2
IMPORT_STORE = "mesh.records"  # and its store
