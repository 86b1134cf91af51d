"""The scenarios of namespaces, which ``gossamer sim list`` shows."""
