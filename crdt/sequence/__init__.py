"""Lists and texts: the Fugue sequence, its compact storage, moves and nested objects."""
