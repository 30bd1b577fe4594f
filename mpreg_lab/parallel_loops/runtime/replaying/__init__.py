"""Checks what the nodes have returned against the earlier iterations, and replays it in the notebook."""
