"""The turns, by which the writes of a data directory's clients are serializable.

Each space has one turn, which is a file lock (``turn_lock``). It has three kinds of holder:

- A client with ``node=`` locks the file itself, so that its transaction outlasts a takeover.
- For the transaction of any other client, the node locks the file, and gives that client a lease.
- For a plain write or an import, the node locks it only while it changes the document. Each transaction begins with a
  flush, so these need not keep it until their commit, which they can therefore share.

The lock of a killed client is free at once, but its commit may still be on its way. So each such client announces the
number of its turn before it reads, and the node refuses a commit once a later turn has begun. Source: fencing tokens
(Burrows 2006, section 2.4).

A holder whose commit was answered leaves nothing on its way, and notes that in the file. The next one then *continues*
the turn under the same number, which spares it the announcement.
"""
