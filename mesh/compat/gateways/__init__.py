"""Backward compatibility of the gateways with callers of earlier releases. Only the gateway extensions load it."""
