"""Workflows: the model, validation, scheduling and the record of a run. No I/O and no clock.

From the lowest level: `steps`, the model and the record in this folder, `scheduling`. Users'
pickles of a record name `model`, `record`, `ranges` and `cache_notes`, so these cannot move.
"""
