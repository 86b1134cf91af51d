"""The control protocol, by which a command or a client in another process uses a running node.

The modules here are the protocol itself, which both ends use. Each folder imports only those before it in this list:
``machine`` and ``turns``, ``server``, ``requests``, ``client``.
"""
