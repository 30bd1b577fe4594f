"""The caller's side of a loop: `map`, and with it `parallel_map` and `apply`.

`inputs` reads the iterables, `items` has their packed form, `mapping` adds them to a run and yields the results, and
`map_run` is that run.
"""
