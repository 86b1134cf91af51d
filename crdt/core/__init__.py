"""What all value types share: actors, clocks, paths, plain values and containers. Begin with ``causal``."""
