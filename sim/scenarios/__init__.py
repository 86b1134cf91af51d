"""The built-in scenarios, which test real nodes. ``gossamer sim list`` shows the first paragraph of each docstring."""
