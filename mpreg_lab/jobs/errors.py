"""The errors of jobs."""

from __future__ import annotations

from mpreg_lab.errors import MpregError


class JobError(MpregError):
    """A job cannot be started, found or stopped."""


class InvalidJobError(JobError):
    """The notebook or an option of a job is invalid. Nothing has run."""
