"""The node's side of the control protocol: it accepts clients and commands, and dispatches their requests."""
