"""The notebook's side of a parallel loop. Its folders follow the way of an iteration.

A rewritten loop asks its `Site` (`entry_points`) for its items. A `LoopExecution` gives them to the cell until
`planning` picks nodes and `preparing` has made the work. A `ParallelRun` (`running`) then reads items ahead (`reading`)
and sends them. `replaying` checks the results and applies them in order, and `reporting` tells the user about it.
"""
