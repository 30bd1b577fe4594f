"""The path of a workflow cell on which the notebook runs the lines in order, and nodes compute later calls meanwhile.

    north = forecast(load(1))       # in the notebook
    south = forecast(load(2))       # on a node, during line 1. At its turn, the notebook takes the result
    con.execute(insert, (north,))   # in the notebook: it needs the connection
    fits = [fit(k) for k in ks]     # a parallel loop, as under %%mpreg_parallel

    notebook   line 1 ------------ line 2 -- line 3 -- line 4
                 |                   ^                  |  ^
    nodes        +-- forecast(...) --+                  items

`OrderedCell` in `execution.py` owns the state of the cell, and executes its statements on the real variables. `calls`
finds the calls that may leave, `policy` decides whether that pays, and `ahead` sends them. A result from a node is only
an `Offer`: the notebook takes it if the node had the present inputs and has changed nothing. Otherwise, it makes the
call itself. So a wrong guess costs time, and never a value.

A cell with options or the cache makes no offers. Its lines that are steps run as a `Stretch` at their turn.

`cell_run` is what `-o` keeps, and `rerunning` decides which statements a rerun repeats. The other path of a cell, on
which all lines are steps, is in `notebook/workflow`.
"""
