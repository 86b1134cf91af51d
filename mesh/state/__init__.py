"""The replicated state of a node: one CRDT document for each space, stored on disk and exchanged with the members.

The runtime uses ``spaces.py``, and programs use ``space.py``. One rule shapes the package: a write leaves its node only
after it is on disk. Otherwise a node that crashed could sign other operations with the same sequence numbers.

The package uses these terms:

    stream    one generation of a space, as it is named on the wire; dropping a space starts the next generation
    title     the name of a space without its generation, as the program knows it
    log       the hash chain of signed frames that one writer has added to a stream
    origin    the id of a log; as text, it is the writer's actor name in the document
    slot      a stream and an origin
    stub      the signed header of a frame, without its body
    base      the snapshot that has replaced the compacted frames
    floor     the position up to which a log is compacted; its head is the position up to which it is applied
    cut       one position in each log, as in a consistent cut
    block     a compressed range of a large map's entries, which is read from disk on demand
    packed    of a change: one operation creates many records
    spool     a buffer that moves to a file when it grows large
    visitor   a node without a disk; one that also has ``alone=False`` is a *guest*
    counted   of a member: confirmations and compactions take it into account (``members/quorum.py``)
    holder    a member that has a copy of a *partial* space, which not all members have
    keeper    a holder that was chosen to store the space, whether or not its program uses it
    limited   of a stream: it is partial, or in a private namespace, so it bypasses the overlay
    vouch     a node vouches for a space if it may write all of it; other nodes then accept its snapshots
"""
