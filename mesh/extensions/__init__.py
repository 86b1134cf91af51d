"""The optional features of a node, one in each folder. A node runs without any of them.

``mesh/base/extensions.py`` lists them, and the ``__init__.py`` of each declares its commands, names and rights.
"""
