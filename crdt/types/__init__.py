"""The value types, one file each."""
