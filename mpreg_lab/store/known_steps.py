"""What a store keeps of the steps of a run before they begin. The items of a loop take one entry for each range."""

from __future__ import annotations

import msgspec

from mpreg_lab.types import FunctionName, Resource, StepName
from mpreg_lab.workflow.model import Group
from mpreg_lab.workflow.ranges import Column, ItemNames
from mpreg_lab.workflow.record import RunRecord, StepTable
from mpreg_lab.workflow.steps.notices import Notice

from .loop_logs import decode_log, encode_log


class KnownItems(msgspec.Struct, frozen=True):
    """Consecutive items: the key of the first one, and their positions in the loop."""

    key: int
    line: str
    start: int
    stop: int
    function: FunctionName
    resources: tuple[Resource, ...]


class KnownSteps(msgspec.Struct, frozen=True, omit_defaults=True):
    """What is known about the steps of a run before they begin. The fields are columns, as in StepTable.

    Attributes:
        items: Further steps, between those in the columns.
        loop: See `RunRecord.items`: the line, the start and the stop. It is not among the groups.
        loop_log: The iterations of a loop of `%%mpreg_parallel`, once it has ended. Earlier releases ignore them.
        after: See `StepTable.after`. Earlier releases ignore it too.
        notices: See `RunRecord.notices`.
    """

    name: str
    groups: tuple[Group, ...]
    names: tuple[StepName, ...]
    functions: tuple[FunctionName, ...]
    needs: tuple[tuple[int, ...], ...]
    resources: tuple[tuple[Resource, ...], ...]
    began_at: float | None = None
    items: tuple[KnownItems, ...] = ()
    loop: tuple[str, int, int] | None = None
    loop_log: str = ""
    after: dict[int, frozenset[int]] = {}
    notices: tuple[Notice, ...] = ()

    @classmethod
    def of(cls, record: RunRecord) -> KnownSteps:
        table = record.table
        items = []
        rows: list[int] = []
        everything = range(len(table))
        for keys, names in table.names.pieces(everything) if type(table.names) is Column else [(everything, ())]:
            if isinstance(names, ItemNames):
                start, stop = names.positions.start, names.positions.stop
                resources = tuple(sorted(table.resources[keys.start]))
                items.append(KnownItems(keys.start, names.line, start, stop, table.functions[keys.start], resources))
            else:
                rows += keys
        loop = record.items
        return cls(
            name=record.name,
            groups=record.other_groups,
            names=tuple([table.names[key] for key in rows]),
            functions=tuple([table.functions[key] for key in rows]),
            needs=tuple([tuple(table.needs[key]) for key in rows]),
            resources=tuple([tuple(sorted(table.resources[key])) for key in rows]),
            began_at=record.began_at,
            items=tuple(items),
            loop=None if loop is None else (loop.line, loop.positions.start, loop.positions.stop),
            loop_log="" if record.loop is None or record.loop.status == "running" else encode_log(record.loop),
            after=table.after.copy(),
            notices=record.notices,
        )

    @property
    def count(self) -> int:
        """The number of steps."""
        return len(self.names) + sum([items.stop - items.start for items in self.items])

    def record(self) -> RunRecord:
        """Return the record of a run whose steps have not begun."""
        record = RunRecord(self._table(), groups=self.groups, name=self.name, began_at=self.began_at)
        record.table.after = self.after
        record.notices = self.notices
        if self.loop is not None:
            line, start, stop = self.loop
            record.items = ItemNames(line, range(start, stop))
        if self.loop_log:
            record.loop = decode_log(self.loop_log)
        return record

    def _table(self) -> StepTable:
        if not self.items:
            return StepTable(self.names, self.functions, self.needs, self.resources)
        table = StepTable.growing(has_ranges=True)
        start = 0
        for items in (*self.items, None):
            stop = len(self.names) if items is None else start + items.key - len(table)
            rows = slice(start, stop)
            table.extend(self.names[rows], self.functions[rows], self.needs[rows], self.resources[rows])
            if items is not None:
                table.add_items(ItemNames(items.line, range(items.start, items.stop)), items.function, items.resources)
            start = stop
        return table
