"""How a message reaches its receiver: over a link, relayed by other members, or within this node."""
