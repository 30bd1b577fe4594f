"""Format one value, duration or traceback, and define the colours.

This is the lowest level of `view`, and uses no other part of it.
"""
