"""Translates the text of a `%%mpreg_workflow` cell into steps, and steps back into text.

`translate` passes a cell through these modules:

1. `rewriting` separates the options from each statement.
2. `cells.reading.effects` finds what a statement reads, assigns and changes. It reads the user's functions, and asks
   the judge about those of libraries.
3. `flow` follows the variables through the cell, and decides which statements run in the notebook, such as imports.
4. `joining` decides which statements form one step, and `ordering` which wait for each other (`Step.after`).
5. `translation` writes lines of the form `name = value`. Any other statement becomes a call of `run_block`.

After the run, `outcome` gives the variables and the last value that Python would have left. `stages.review` turns the
findings of the steps into doubts, and `damage` follows them to all invalid results.

`rewriting`, the reading of effects and `flow` run again if a fan-out turns out to be dependent. `resuming` continues a
cell after a value could not leave its node. `captions` says which line each step belongs to, and which steps are only
helpers. The workflow and its record carry this as `CellLines`, so that views leave the helpers out, and the reasons of
the cache name the user's lines.
"""
