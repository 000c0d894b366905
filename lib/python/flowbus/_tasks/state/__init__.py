"""Shared state, for askers and handlers."""
