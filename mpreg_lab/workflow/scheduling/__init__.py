"""Decide which step runs when and where, what follows a failure, and when a result is released.

It may use all of `workflow`. It receives events and the time, and returns instructions.
"""
