"""From the text of a loop to the part of each line, and to the code of the parts.

    for name in names:
        rows = rng.choice(100, 10)    # before: the notebook draws ahead, in order
        score = fit(name, rows)       # work: runs on a node
        total += score                # after: the notebook replays it, in order

`accesses` finds what each statement reads and changes, `variables` what links one iteration to the next, and `division`
the parts. `compiling` then generates two functions, shown here with simpler names:

    def work(trace):                        def replay(trace):
        with trace:                             trace.reach_ahead()  # The draw is final.
            rows = drawn                        trace.take()         # Prints or raises what the work has.
            score = fit(name, rows)             trace.take()         # Assigns `score`.
            trace.give()                        total += score
        trace.send(("score",), ...)
"""
