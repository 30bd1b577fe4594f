"""The attempts that a run has on nodes, the chains that they form, and the slots that they occupy."""

from __future__ import annotations

from collections.abc import Sequence

from mpreg_lab.types import POOL, NodeName
from mpreg_lab.workflow.columns import are_all, compact, fill, keys_where
from mpreg_lab.workflow.model import Step
from mpreg_lab.workflow.record import StepTable

from .amounts import RunAmounts
from .job_limit import JOBS_KEY, JobLimit
from .placer import BatchPlacer, Placer
from .rows import Rows


class Attempts:
    """Which node has which attempt of each step.

    The columns are public, because a call for each access would slow down every step. For a step in a chain, they are
    ahead of the record, which shows it as waiting until the step before has ended.

    Args:
        missing: For each step, the number of results that it waits for. The scheduler keeps it current.

    Attributes:
        is_sent: For each step, whether a node has it.
        number: The number of its latest attempt. 0: it was not sent.
        node: The node that has it, or has computed its result.
        follower: The step that follows it in its chain. -1: there is none.
        begun_s: When steps of chains began, if that was reported before the outcome of the previous step.
        lent: The running steps that have released their slots.
        unwanted: The steps that are cancelled if their node hands them back.
        jobs: Counts them for `n_jobs`. None: any number may be on nodes.
    """

    def __init__(
        self,
        rows: Rows,
        table: StepTable,
        missing: Sequence[int],
        placer: Placer,
        batcher: BatchPlacer | None,
        amounts: RunAmounts,
    ) -> None:
        self.is_sent: list[bool] = table.new_column()
        self.number: list[int] = table.new_column()
        self.node: list[NodeName | None] = table.new_column()
        self.follower: list[int] = table.new_column()
        self.begun_s: dict[int, float] = {}
        self.lent: set[int] = set()
        self.unwanted: set[int] = set()
        self.jobs: JobLimit | None = None
        self._amounts = amounts
        self._rows = rows
        self._table = table
        self._missing = missing
        self._placer = placer
        self._batcher = batcher

    def extend(self, count: int) -> None:
        """Add steps that were not sent yet."""
        repeated = self._table.repeated
        self.is_sent.extend(repeated(False, count))
        self.number.extend(repeated(0, count))
        self.node.extend(repeated(None, count))
        self.follower.extend(repeated(-1, count))
        if self.jobs is not None:
            self.jobs.add_steps(count)

    def limit_jobs(self, most: int) -> None:
        """Count the steps and batches that are sent from now on."""
        self.jobs = JobLimit(most, self._table)
        self.jobs.add_steps(len(self.is_sent))

    def jobs_of(self, step: Step) -> int | None:
        """Return the `n_jobs` that holds for a step. None: there is none."""
        if self.jobs is not None:
            return self.jobs.most
        if step.limit_key is not None and step.limit_key.startswith(JOBS_KEY):
            return step.limit
        return None

    def nodes_for_jobs(self, step: Step) -> Sequence[NodeName]:
        """Return the nodes to prefer, so that a loop with `n_jobs=2` loads its data into two processes and not all."""
        jobs = self.jobs_of(step)
        if jobs is None or self._batcher is None:
            return ()
        return self._batcher.capable(step)[:jobs]

    def is_current(self, key: int, attempt: int) -> bool:
        """Return whether the outcome of this attempt is still expected."""
        return self.is_sent[key] and self.number[key] == attempt

    def are_first_on(self, node: NodeName, keys: Sequence[int]) -> bool:
        """Return whether a node has the first attempts of all these steps."""
        return are_all(self.is_sent, keys, True) and are_all(self.number, keys, 1) and are_all(self.node, keys, node)

    def has_any_on(self, node: NodeName) -> bool:
        """Return whether a node has any step."""
        return any(self.node[key] == node for key in keys_where(self.is_sent, bool))

    def sent_to(self, node: NodeName) -> list[int]:
        """Return the steps that a node has, in topological order."""
        sent = [key for key in keys_where(self.is_sent, bool) if self.node[key] == node]
        if not any(map(self._missing.__getitem__, sent)):
            return sent  # None of them follows another in a chain.
        return list(filter(set(sent).__contains__, self._rows.order))

    # --- sending and taking back ---

    def send(self, key: int, beside: Sequence[int], node: NodeName, now_s: float) -> int:
        """Note that a step and the rest of its batch occupy a node. Return the number of the attempt."""
        attempt = self.begin(key, node)
        step = self._rows.steps[key]
        table = self._table
        table.node[key] = node
        table.attempts[key] = attempt
        table.sent_s[key] = now_s
        table.started_s[key] = table.ended_s[key] = None
        self._placer.began(node, step)
        if beside and self._batcher is not None:
            if self.jobs is not None:
                self.jobs.extend(beside)
            fill(self.is_sent, beside, True)
            self._set_batch(beside, node, now_s)
            self._batcher.began_many(node, step, beside)
        return attempt

    def begin(self, key: int, node: NodeName) -> int:
        """Same as `send`, but without a slot or a change of the record, as for a step that waits in a chain."""
        if self.jobs is not None:
            self.jobs.begin(key)
        attempt = self.number[key] + 1
        self.number[key] = attempt
        self.node[key] = node
        self.is_sent[key] = True
        return attempt

    def _set_batch(self, keys: Sequence[int], node: NodeName | None, now_s: float | None) -> None:
        """Note that a node has the first attempts of steps. None: they are no longer on one."""
        attempt = 0 if node is None else 1
        fill(self.number, keys, attempt)
        fill(self.node, keys, node)
        fill(self._table.attempts, keys, attempt)
        fill(self._table.node, keys, node)
        fill(self._table.sent_s, keys, now_s)

    def end(self, key: int) -> None:
        """Note that no outcome is expected any more of a step that was sent."""
        self.is_sent[key] = False
        if self.jobs is not None:
            self.jobs.end(key)

    def end_batch(self, keys: Sequence[int]) -> None:
        """Same as `end`, for several steps."""
        fill(self.is_sent, keys, False)
        for key in [key for key in self._amounts.held if key in keys]:  # Single items are cancelled as ranges too.
            self._amounts.free(key)
        if self.jobs is not None:
            self.jobs.end_batch(keys)

    def withdraw(self, key: int) -> None:
        """Reset a step that has not started, and the rest of its chain, as if they had not been sent."""
        self.release_slot(key)
        self.unchain(key)
        self._unsend(key)
        self._table.node[key] = self._table.sent_s[key] = None
        self._table.attempts[key] = self.number[key]

    def withdraw_batch(self, keys: Sequence[int], node: NodeName) -> None:
        """Same as `withdraw`, for first attempts."""
        assert self._batcher is not None
        self._batcher.ended_many(node, self._rows.steps[keys[0]], keys, None)
        self.end_batch(keys)
        self._set_batch(keys, None, None)

    def unchain(self, key: int) -> None:
        """Reset the steps that follow in the chain, as if they had not been sent."""
        while True:
            follower = self.follower[key]
            self.follower[key] = -1
            # If the outcome of a follower has arrived, the steps after it may have started.
            if follower < 0 or self._table.status[follower].succeeded:
                return
            if self.is_sent[follower]:
                self._unsend(follower)
                self.begun_s.pop(follower, None)
                self.lent.discard(follower)
            key = follower

    def _unsend(self, key: int) -> None:
        self.end(key)
        self.node[key] = None
        self.number[key] -= 1

    # --- slots ---

    def release_slot(self, key: int, ran_s: float | None = None) -> None:
        """Release the slot and the amounts of a step. A step that waits in a chain does not have a slot yet."""
        if self._amounts.held:
            self._amounts.free(key)
        if self._table.progress:
            self._table.progress.pop(key, None)
        node = self.node[key]
        if key in self.lent:
            self.lent.discard(key)
        elif node is not None and not self._missing[key]:
            self._placer.ended(node, self._rows.steps[key], ran_s)

    def set_waiting(self, key: int, *, is_waiting: bool) -> None:
        """Release the slot of a function while it waits for other steps, or occupy it again."""
        node = self.node[key]
        if node is None or is_waiting is (key in self.lent):
            return  # A duplicate must not count the slot twice.
        self._amounts.set_waiting(key, is_waiting=is_waiting)
        if is_waiting:
            self._table.progress.pop(key, None)
            self.lent.add(key)
            if not self._missing[key]:
                self._placer.ended(node, self._rows.steps[key], None)
        else:
            self.lent.discard(key)
            if not self._missing[key]:  # Otherwise, it gets the slot of the step before it in its chain.
                self._placer.began(node, self._rows.steps[key])

    def taken_from_pool(self, key: int, worker: NodeName) -> None:
        """Move a step and the rest of its chain to the worker that the pool has chosen."""
        self.release_slot(key)
        self._placer.began(worker, self._rows.steps[key])
        self._table.node[key] = worker
        while key >= 0 and self.is_sent[key]:
            self.node[key] = worker
            key = self.follower[key]

    def batch_taken_from_pool(self, keys: Sequence[int], worker: NodeName) -> None:
        """Same as `taken_from_pool`, for steps of a batch."""
        taken = compact(
            [key for key in keys if self.node[key] == POOL and self.is_current(key, 1) and key not in self.lent]
        )
        if taken and self._batcher is not None:
            step = self._rows.steps[taken[0]]
            self._batcher.ended_many(POOL, step, taken, 0.0)
            self._batcher.began_many(worker, step, taken)
            fill(self.node, taken, worker)
            fill(self._table.node, taken, worker)
