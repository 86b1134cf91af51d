"""The commands for tasks and schedules."""
