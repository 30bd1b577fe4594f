"""Clients of a cluster: asynchronous and blocking.

From the lowest level: waiting and arguments, `runs`, the connection (`session`, `aio`) and `stored_runs`, `calls`,
`cache`, `loop`, and at the top `options`, `verbs` and `sync`.
"""
