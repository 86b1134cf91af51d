"""Storage for tasks and large values: records and blobs, each replicated on a few members.

A space is held by every member. A record is held by its *keepers*: the members with a disk that rank first in the
rendezvous hash of its id.
"""

__all__: list[str] = []
