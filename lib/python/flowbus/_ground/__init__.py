"""What all floors use: checks, content, encryption and threads."""
