"""Translate the text of a cell into steps, and steps back into text.

It may use `steps` and the model, but not `notation` or `scheduling`.
"""
