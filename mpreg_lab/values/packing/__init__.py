"""Pickle values, functions, classes and exceptions, and name the part that cannot be pickled.

It may use `inspection`, `copies` and `comparing`. Stored pickles name functions of these modules.
"""
