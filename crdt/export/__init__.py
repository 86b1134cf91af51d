"""Exports: the values of a document with their types, as JSON, and the writes that restore them.

Loading an old snapshot undoes nothing, since a join keeps the newer writes. So an export has no history, and a restore
makes ordinary new writes, which replicate like all others.

- To export, ``capture`` reads the document as ``content`` and ``records``, and ``encoder`` writes the text.
- To restore, ``decoder`` checks the whole text, with ``scanner``, ``values`` and ``entries``. Then ``restore`` applies
  it with ``writes``. ``deletions`` shows beforehand what would be lost.
"""
