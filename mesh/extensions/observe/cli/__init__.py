"""The commands and options for the live page, ``top`` and traces."""
