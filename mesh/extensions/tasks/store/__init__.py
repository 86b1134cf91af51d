"""Creates, finds and writes the journals of tasks in replicated records."""
