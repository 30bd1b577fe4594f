"""The work of a `%%mpreg_parallel` loop on a node: it runs some iterations, checks them, and returns their traces.

Cached results and stored runs name `work.run`, `work.Plan`, `work.Task` and the classes of `packet`.
"""
