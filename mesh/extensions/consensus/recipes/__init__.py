"""Locks, leaders and keys, as programs use them. They work on any ``Backend``, in a node or in a client."""
