"""The caller's side of a loop: `map`, and with it `parallel_map` and `apply`. It may use `runs`, `calls` and `cache`.

iterables --> ItemReader --> ItemAdder --> PendingItems --> MapLoop --> MapResults --> caller
(reading)      (adding)      (pending)        (mapping)
|                             |
FanOut                      ItemFailures, ResultsSoFar
(fan_out)                   (failures)    (finished)

Follow item 5,000 of `parallel_map(score, texts)`:

1. `MapLoop` reads it, and `values/blocks.py` pickles it with its neighbours as a `Block`.
2. `ItemAdder` adds one step for all items. The step `score[5000]` and its row are computed when a view or an error
   needs them.
3. When a node has room, `BatchPolicy.take` cuts a batch off the queue, and `node/execution/batches.py` runs it.
4. One `BatchReturned` has the small results of the batch, and `MapRun` yields them in order.

`apply` is the same loop, whose blocks are parts of a table.
"""
