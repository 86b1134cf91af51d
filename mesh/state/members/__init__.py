"""Which members store what on disk: confirmations, the quorum, and when logs can be compacted."""
