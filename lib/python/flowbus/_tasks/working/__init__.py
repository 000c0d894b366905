"""The worker, and the task that its handler gets."""
