"""The caller's side of a loop: `map`, and with it `parallel_map` and `apply`. It may use `runs`, `calls` and `cache`.

iterables --> ItemReader --> ItemAdder --> PendingItems --> MapLoop --> MapResults --> caller
(reading)      (adding)      (pending)        (mapping)
|                             |
FanOut                      ItemFailures, ResultsSoFar
(fan_out)                   (failures)    (finished)
"""
