"""Run as a program by either release: ``member`` runs a node, and ``client ADDRESS`` answers probes."""

import pickle
import sys
from random import Random

from gossamer import Client, Node
from tests.mesh.read_paths.oracle import STORED, Probe, Version
from tests.mesh.read_paths.places import Place

SECRET = "a secret for the tests of reads"


def keep_to_earlier_values(assign):
    """Release 0.8 cannot send a sum beyond 64 bits, or order times with a zone among those without."""
    assign(STORED, "units", [it for it in STORED["units"] if it == "many" or it < 2**62])
    assign(STORED, "at", [it for it in STORED["at"] if it != "2027-01-04T10:30:00"])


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
    keep_to_earlier_values(dict.__setitem__)
    if sys.argv[1] == "member":
        with Node(listen="127.0.0.1:0", discovery=False, secret=SECRET) as node:
            send(node.addresses[0])
            sys.stdin.read()
    else:
        with Client(sys.argv[2], secret=SECRET) as client:
            serve(Place(client))
