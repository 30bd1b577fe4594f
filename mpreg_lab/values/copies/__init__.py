"""Copy a value for a step, estimate its size, and report where a copy differs from its original.

It may use `inspection`, but not `comparing` or `packing`.
"""
