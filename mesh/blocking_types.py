"""The types of a node and a client in their blocking form. Type checkers read the generated stub beside this file."""

from gossamer.mesh.client import Client
from gossamer.mesh.core.blocking import blocking_class
from gossamer.mesh.node import Node

BlockingClient = blocking_class(Client)
"""The client that ``with Client(…) as client`` and ``Client(…).blocking()`` give to a program without asyncio.

It has the methods of ``Client``, and each call returns when it is done, as with a ``BlockingNode``. Any thread may use
it, and so may a process that was forked from this one.
"""

BlockingNode = blocking_class(Node)
"""The node that ``with Node(…) as node`` gives to a program without asyncio.

It has the methods of ``Node``, and each call returns when it is done. The same holds for the objects that it
returns: write ``for`` instead of ``async for``, ``with`` instead of ``async with``, and ``task.result()`` instead of
``await task``. Any thread may use it. ``node.run(work)`` calls ``work(node)`` on the node's thread, which is
faster than many single calls.

A ``with space.transaction():`` block pauses the node until it ends, so keep it short. Inside it, a call that has to
wait, such as ``flush``, raises ``Misuse``.

Handlers run on the node's thread. There, calls do not block and must be awaited as usual.

For annotations, ``gossamer.blocking`` has the types of the returned objects, such as ``BlockingSpace``.
"""
