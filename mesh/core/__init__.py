"""A node without its extensions: start and stop, members, messages and state, and the interface for extensions."""
