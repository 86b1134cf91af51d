"""The commands for blobs."""
