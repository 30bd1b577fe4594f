"""Sends iterations to the nodes in batches, and gives each its turn in the order of the items."""
