"""Lay out the graph and the charts of a run.

It may use `formats` and `summaries`, but not `reports`.
"""
