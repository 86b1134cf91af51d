"""The control protocol, by which a command in another process uses a running node."""
