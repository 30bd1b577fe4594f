"""With the cache, keeps each slow call of the user's own functions that the notebook makes itself.

    for _ in range(100):
        weights = epoch(weights)    # becomes `kept_calls.around(epoch)(weights)`

`KeptCalls` in `calls.py` belongs to one execution of a cell. It chooses the calls that are worth a key, and counts
them. `KeptCall` finds or keeps one, with the keys, the files and the rules of a step. A hit must leave the notebook as
the call would: `generators.py` restores the global random generators, and `output.py` repeats prints and displays.
`traits.py` reads the code of a call, and `results.py` finds the place of the results.
"""
