"""`%%mpreg_parallel`: IPython runs the cell, and the work of its slow loops runs on a cluster.

`magic` has `cells/loops` rewrite the cell. Each loop of it then asks its `Site` for its items. A `Loop` decides which
iterations run in the notebook, and gives the others to a `Journey`. That reads them ahead (`reading`), sends them,
checks what returns (`conflicts`), and replays it (`replay`).
"""
