"""The control requests of the core, each with the method that answers it. ``server/dispatch.py`` lists the modules."""
