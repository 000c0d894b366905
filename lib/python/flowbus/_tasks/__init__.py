"""Asking for tasks, and working on them. Its folders are floors too."""
