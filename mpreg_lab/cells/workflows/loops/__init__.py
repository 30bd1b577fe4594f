"""Decides what becomes of each loop of a workflow cell."""
