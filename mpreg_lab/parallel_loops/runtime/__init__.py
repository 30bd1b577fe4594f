"""The notebook's side of a parallel loop.

A rewritten loop asks its `Site` for its items. A `Loop` gives some of them to the cell, and the others to a
`ParallelRun`. That reads them ahead (`prefetch`), sends them, checks the results (`conflicts`), and replays them.
"""
