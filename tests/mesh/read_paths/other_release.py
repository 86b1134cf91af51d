"""Run as a program by either release: ``member`` runs a node, and ``client ADDRESS`` answers probes."""

import pickle
import sys
from random import Random

from gossamer import Client, Node
from tests.mesh.read_paths.oracle import Probe, Version
from tests.mesh.read_paths.places import Place

SECRET = "a secret for the tests of reads"


def serve(place):
    """It gets seeds, since the releases cannot unpickle each other's classes."""
    stored = pickle.load(sys.stdin.buffer)
    place.call("put", stored)
    while True:
        send(place.call("read", probe_of(pickle.load(sys.stdin.buffer), stored)))


def probe_of(seed, stored):
    rng = Random(seed)
    return Probe.drawn(rng, Version.drawn(rng), stored)


def send(value):
    pickle.dump(value, sys.stdout.buffer)
    sys.stdout.flush()


if __name__ == "__main__":
    if sys.argv[1] == "member":
        with Node(listen="127.0.0.1:0", discovery=False, secret=SECRET) as node:
            send(node.addresses[0])
            sys.stdin.read()
    else:
        with Client(sys.argv[2], secret=SECRET) as client:
            serve(Place(client))
