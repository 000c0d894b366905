"""The HTTP requests of a handler: LLM calls, their stored answers, and what they spend."""
