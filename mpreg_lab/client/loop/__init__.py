"""The caller's side of a loop: `map`, and with it `parallel_map` and `apply`.

`mapping` adds the items to a run and yields their results. It may use `runs`, `calls` and `cache`.
"""
