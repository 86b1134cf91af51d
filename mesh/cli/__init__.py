"""The command line: ``gossamer``.

Slow imports wait until a command needs them, so that help and completion answer at once. Text from a peer is escaped
before it reaches a terminal.
"""
