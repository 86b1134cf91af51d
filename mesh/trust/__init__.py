"""Authentication and authorization for meshes with invitations: who is a member, with what rights. It does no I/O.

Start with ``statements.py``, which has what can be signed. ``trust.py`` derives members and rights from those
statements, ``gate.py`` applies them in a handshake, and ``policy.py`` maps each action to the right that it needs.

The package uses these terms:

    charter     the root of trust of a mesh; all other statements are signed for its id
    spare key   the key that signs the charter, and the only one that can replace an administrator's key
    ticket      the key pair of an invitation; its public key identifies the invitation
    invitee     the name and role of an invited key, and whether it is revoked
    issuer      a node with the role admin, which renews the certificates that other nodes need for links
    replica     one of several nodes that share an invitation and its name
    cutoff      positions in logs, up to which writes still count after a right has ended
    mixed       a mesh that began with a shared secret, which admits nodes until a ``Closure`` is signed
"""
