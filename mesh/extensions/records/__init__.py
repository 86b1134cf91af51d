"""Records: the small replicated logs that store durable tasks, one log for each task.

A write counts when a majority of the record's keepers has it. Begin with ``log``, which has the rules and why they are
safe. ``keeper`` applies them on one node, and ``reader`` and ``writer`` use them from any node. ``records`` creates and
finds records. ``reconciler`` brings a copy up to date, and ``repair`` replaces keepers. ``bulk`` does both for
many records at once.

keeper       A member that stores a copy of the record and votes: an acceptor in Paxos. A record names up to three.
coordinator  The first keeper that can vote. It begins changes of the keepers. Nodes may disagree on which one it is.
stand-in     A member without a disk that holds a copy while the last keepers with one are stopped. It does not vote.
kept copy    The copy of a former keeper that no member has replaced. It does not vote, and no task runs from it.
id, key      The id names the task, and can be used again. The key adds a creation stamp, and names one record.
line         An entry of the log.
header       The state of one copy, without its lines.
head         A summary of the task, which the last writer has put into the header.
provisional  Written without the promise of a majority. All other lines are *regular*.
sealed       Ended for good, and kept until it expires. All other records are *open*.
unverified   Not yet compared with the other keepers. Such a copy does not vote: see ``keeper``.
present      Alive or only suspected, in this node's view. A present member that can write is *able*.
"""

from gossamer.mesh.base.manifest import Manifest

MANIFEST = Manifest(
    needs=("storage",),
    errors=("errors",),
    # The first carries reads and writes, and its handler checks each.
    reader_requests=("mesh/records/3", "mesh/records/3/list"),
)
