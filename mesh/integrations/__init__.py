"""The extensions that connect a mesh to other software: protocols, brokers, registries and databases.

Each folder has a manifest, like those of ``mesh/extensions``, which explains how to add one. An integration may import
those extensions, but none of them imports an integration.
"""
