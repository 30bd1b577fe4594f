"""The execution of workflows: inline, and the parts that are shared with the cluster.

From the lowest level: memory, output and `tracking`, then `settings`, `set_ups`, `calling`, `items`, and at the top
`per_node`, `driver` and `inline`.
"""
