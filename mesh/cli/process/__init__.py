"""Commands that keep running: a node, a crew, a gateway, a bridge, or a program that holds a lock."""
