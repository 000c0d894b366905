"""The asker's side of a task."""
