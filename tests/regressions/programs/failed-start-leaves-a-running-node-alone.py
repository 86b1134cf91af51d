"""A second `with` of a running node fails, and does not stop it."""

from gossamer import AnotherThread, Node

node = Node(listen="127.0.0.1:0", discovery=False)
errors = []
with node as running:
    try:
        with node:
            pass
    except AnotherThread as error:
        errors.append(error)
    running.counter("n").increment()
    assert running.counter("n").value == 1
assert len(errors) == 1
