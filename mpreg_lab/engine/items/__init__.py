"""Reads the items of a loop ahead of their work, for both magics and for `map`.

A plain loop finishes the work of an item before it asks for the next one. Code that makes items can rely on that:

    for rate in (1, 2, 3):
        settings["rate"] = rate     # a variable that the work reads
        table.to_csv("input.csv")   # a file
        model.set_params(C=rate)    # the item itself
        yield model

Each item must have the state of its turn. `snapshots` copies an item when it is read. No copy helps for variables and
files, so the loop must then wait for the work of each item: `source` finds that in the code, and `watch` observes it.
`ahead` combines the three for entrances that list their items, and `fan_outs` does so for the steps of a workflow.
"""
