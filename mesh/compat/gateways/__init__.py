"""What gateways need for the callers of earlier releases. Only their extensions load it."""
