"""From a message to the handler or the loop that reads it."""
