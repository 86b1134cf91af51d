"""A benchmark of fault search: how many runs a method needs to find known bugs."""
