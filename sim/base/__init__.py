"""Seeds, plans, faults and the trace of a run."""
