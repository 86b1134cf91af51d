"""What all values rest on: actors, clocks, paths, plain values, and the causal kernel."""
