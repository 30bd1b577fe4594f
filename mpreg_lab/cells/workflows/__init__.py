"""Translates the text of a `%%mpreg_workflow` cell into steps, and steps back into text.

`rewriting`, the reading of effects and `flow` run again if a fan-out turns out to be dependent. `resuming` continues a
cell after a value could not leave its node. `captions` says which line each step belongs to, and which steps are only
helpers. The workflow and its record carry this as `CellLines`, so that views leave the helpers out, and the reasons of
the cache name the user's lines.
"""
