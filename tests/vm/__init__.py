"""The guides on an emulated machine with systemd and Docker. `make test-vm` builds it, and runs these tests."""
