"""Running many seeds, shrinking a failure, replaying it, and reporting."""
