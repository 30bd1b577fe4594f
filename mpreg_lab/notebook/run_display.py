"""Pickles of 1.3.0 name this module for the result of `--dry-run`."""

from .display.run_display import WorkflowPreview

__all__ = ["WorkflowPreview"]
