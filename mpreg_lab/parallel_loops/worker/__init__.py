"""The node's side of a parallel loop: runs a batch of iterations, checks it, and returns the traces.

Cached iterations and stored runs name `work.run`, `work.Plan`, `work.Batch` and the classes of `results`.
"""
