"""Compute what a view says about a run: progress, failures, reasons, slow steps and tables.

It may use `formats`, but not `drawing` or `reports`.
"""
