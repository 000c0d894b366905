"""Sends the events and the text of an attempt."""
