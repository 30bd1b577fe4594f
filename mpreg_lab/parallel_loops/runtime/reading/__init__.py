"""Reads the items of a loop, also ahead of their turn if that changes neither them nor their iterations."""
