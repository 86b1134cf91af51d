"""The scenarios of consensus, which ``gossamer sim list`` shows."""
