"""A run as its caller holds it: its results, its errors, its end, and what a rerun can reuse.

It may use the client's lowest modules, such as `blocking`, but knows no session.
"""
