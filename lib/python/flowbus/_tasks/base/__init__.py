"""What askers and workers both use."""
