"""Large values, each stored on a few members under the hash of its content.

A space is held by every member. A blob is held by its *keepers*: the members with a disk that rank first in the
rendezvous hash of its id.
"""

__all__: list[str] = []
