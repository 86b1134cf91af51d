"""Exports: the values of a document with their types, as JSON, and the writes that restore them."""
