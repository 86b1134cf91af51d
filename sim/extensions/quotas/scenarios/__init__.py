"""The scenarios of quotas, which ``gossamer sim list`` shows."""
