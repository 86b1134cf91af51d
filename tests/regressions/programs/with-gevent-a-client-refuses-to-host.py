"""With gevent's patches, a client that would start a node raises an error instead of hanging."""

from gevent import monkey

monkey.patch_all()

from gossamer import Client, Misuse  # noqa: E402

try:
    with Client(data="data", node={"discovery": False, "listen": "127.0.0.1:0"}):
        raise SystemExit("it has started")
except Misuse as refusal:
    assert "gevent" in str(refusal)
