"""One attempt at a task, with its slot and its waits."""
