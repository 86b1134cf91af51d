"""Programs that use the official clients, for ``test_clients.py``. They know nothing of a mesh.

Each gets addresses as arguments and a token in ``TOKEN``. It calls ``shout``, follows the stream ``spell``, and answers
the question of the task ``plan``. It prints what it has received as one line of JSON for each address and binding.
"""
