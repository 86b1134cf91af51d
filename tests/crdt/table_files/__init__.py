"""Tables as CSV, JSON and JSON Lines."""
