"""The scenarios of blobs, which ``gossamer sim list`` shows."""
