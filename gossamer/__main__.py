"""``python -m gossamer``: the command line."""

from gossamer.shadowing import require_ours

require_ours("mesh", "crdt")

from mesh.cli.__main__ import main

if __name__ == "__main__":
    main()
