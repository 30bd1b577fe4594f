"""Assemble the whole view of a run for a widget, a page, a terminal, a log or a file.

It may use `formats`, `summaries` and `drawing`.
"""
