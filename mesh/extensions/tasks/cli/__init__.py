"""The commands and options of this extension."""
