"""Change records in ways that the events of `mpreg_lab.workflow.events` cannot express."""

from typing import Any

import msgspec

from mpreg_lab.types import StepName
from mpreg_lab.workflow.record import RunRecord


def write(record: RunRecord, step: str, **columns: Any) -> None:
    """Set columns of a step. They have the names of the fields of StepState."""
    key = record.table.names.index(StepName(step))
    record.table.set(key, msgspec.structs.replace(record.table.state(key), **columns))
    record.changed(key, record.now_s)
