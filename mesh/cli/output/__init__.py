"""What commands print: results, events and log lines."""
