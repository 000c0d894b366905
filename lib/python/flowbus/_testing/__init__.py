"""The parts of `flowbus.testing`."""
