"""The line to the broker, and the records of agents that it keeps up."""
