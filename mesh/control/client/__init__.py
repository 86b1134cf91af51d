"""The parts of ``Client``: its connection to a member, and the calls, tasks and blobs that it uses over that."""
