"""What the gateways share: their access to the mesh, and the conversion of values and functions."""
