"""Execute calls on a node, and keep their results."""
