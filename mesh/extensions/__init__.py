"""The optional features of a node, one in each folder. A node runs without any of them.

To add one, with ``audit`` as the example:

1. Create a folder whose ``__init__.py`` sets ``MANIFEST``, which declares its commands, names and rights.
2. Add the folder's name to ``NAMES`` in ``mesh/base/extensions.py``. Its commands now appear in the help.
3. Subclass ``Extension`` (``mesh/core/extension.py``) for the part that runs in a node. If it answers members or
   commands, add the class to ``Node._EXTENSIONS`` in ``mesh/node.py``, so that every node opens it.
4. A command runs in another process than the node. Define a ``ControlRequest`` (``mesh/core/control_request.py``) for
   what it asks, and name that module in ``control`` of your subclass. The command sends it with ``client.ask(tag)``.

If step 3 or 4 is missing, the command reports that the running node "does not know the request".
"""
