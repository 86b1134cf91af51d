"""The commands for audit logs."""
