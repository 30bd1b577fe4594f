"""Translates the text of a `%%mpreg_workflow` cell into steps, and steps back into text."""
