"""The parts of one step: its name, options and limits, the references in its arguments, and its notices.

This is the lowest level of `workflow`, and uses no other part of it.
"""
