"""Ask the cache about a workflow: what a run would compute, and whether the cached results are right.

It may use `runs` and `calls`, but not `loop`. The cache itself is in `node/cache`.
"""
