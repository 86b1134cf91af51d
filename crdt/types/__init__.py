"""The value types, one file each. To add one, read ``flag`` and then ``counter``."""
