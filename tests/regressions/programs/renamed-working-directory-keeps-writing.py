"""The folder in which a program runs is renamed, and its node with a relative `data=` keeps writing."""

import os

from gossamer import Node

os.mkdir("app")
os.chdir("app")
with Node("till", data="till", discovery=False) as node:
    node.counter("n").increment()
    node.space().flush()
    os.rename("../app", "../app-2027")
    for number in range(12):
        node.map("m")[str(number)] = os.urandom(200_000)
        node.space().flush()
with Node("till", data="till", discovery=False) as node:
    assert node.counter("n").value == 1 and len(node.map("m")) == 12
