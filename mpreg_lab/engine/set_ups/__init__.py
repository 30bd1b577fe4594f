"""Keep the values that `per_node` builds once on each node, and tell when their definition has changed.

It may use `settings`, but not `calling`.
"""
