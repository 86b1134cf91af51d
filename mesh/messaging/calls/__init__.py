"""Messages to one node: send, request, stream."""
