"""The execution of workflows: inline, and the parts that are shared with the cluster."""
