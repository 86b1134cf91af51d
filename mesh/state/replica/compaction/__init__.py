"""Log compaction: replaces old log frames by a snapshot, called the base, and deletes what that makes obsolete."""
