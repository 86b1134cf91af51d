"""The nodes of this machine: their data directories, remembered options and pairing, and how commands reach them."""
