"""One run of a durable handler: its steps, its checkpoints, and the replay of earlier runs."""
