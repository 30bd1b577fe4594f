"""The documented import path of the notation. Its code is in `mpreg_lab.cells.workflows`."""

from __future__ import annotations

from mpreg_lab.cells.workflows.notation import Draft as Draft
from mpreg_lab.cells.workflows.notation import Script as Script
from mpreg_lab.cells.workflows.notation import format_error as format_error
from mpreg_lab.cells.workflows.notation import parse as parse
from mpreg_lab.cells.workflows.notation import to_notation as to_notation
from mpreg_lab.stages.parsing import parse_workflow as parse_workflow
