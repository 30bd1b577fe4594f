"""Coordinate the runs that clients submit to a node."""
