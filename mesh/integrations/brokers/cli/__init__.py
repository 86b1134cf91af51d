"""The commands for routes to and from brokers."""
