"""Gives the slow calls in the loops and comprehensions of a workflow cell a step for each item.

A *stage* is a part of a loop's body that needs nothing from earlier iterations. Each stage becomes a fan-out. The
statement itself stays the step that `cells.workflows` has made of it, and is then called the *rest*. It still runs
the loop, but takes the results of the stages instead of computing them:

    for f in files:                  each raw   = [load(f) for f in files]
        raw = load(f)                each score = [rate(raw) for raw in each raw]
        score = rate(raw)     ->
        best[f] = score              for f in files:
                                         replay.enter(f)
                                         raw = replay.take(0) if replay.is_ready else load(f)
                                         score = replay.take(1) if replay.is_ready else rate(raw)
                                         best[f] = score

So accumulators, prints and variables need no rules. And whatever only shows during the run, such as a result that
cannot be sent, has one remedy: the stage declines the item, and the rest computes it as plain Python does.

`cells.workflows.loops` gives each loop its verdict and its division. Here, `code` writes the parts, `items` lists the
items and weighs the cost, `splitter` refuses what the values or costs forbid, and `fan_outs` adds the steps. On nodes,
`running` runs them. To everything but the graph and the clock, a split statement must be the step that it would be
whole: see `split_cell` and `draws` for the cache, `failures` for errors, and `lifting` for the notebook's state.
`arguments` and `seeds` watch what lifting moves, and `trials` finds a mistake in a rest early.
`shared_inputs` keeps their checks cheap, and `excerpts` keeps results from travelling that the rest reads only in part.
"""
