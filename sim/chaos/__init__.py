"""Random fault injection, which the seed makes reproducible."""
