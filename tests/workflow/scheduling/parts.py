"""The state that the parts of a scheduler share, without a scheduler."""

from collections import Counter

from mpreg_lab import Workflow
from mpreg_lab.workflow.plan import validate
from mpreg_lab.workflow.scheduling.amounts import Amounts, RunAmounts
from mpreg_lab.workflow.scheduling.attempts import Attempts
from mpreg_lab.workflow.scheduling.rows import Rows


class Parts:
    """The rows and attempts of some steps. It is also their placer, and counts the slots of each node in `load`."""

    def __init__(self, *steps):
        plan = validate(Workflow(steps))
        self.load = Counter()
        self.rows = Rows(plan)
        self.table = plan.record().table
        self.missing = list(map(len, plan.needs))
        self.attempts = Attempts(self.rows, self.table, self.missing, self, self, RunAmounts(Amounts()))
        self.attempts.extend(len(steps))

    def send(self, key, node):
        self.attempts.send(key, (), node, 0.0)

    def began(self, node, step):
        self.load[node] += 1

    def ended(self, node, step, ran_s):
        self.load[node] -= 1

    def began_many(self, node, step, keys):
        self.load[node] += len(keys)

    def ended_many(self, node, step, keys, total_s):
        self.load[node] -= len(keys)

    def batch_size(self, step, node, waiting, *, in_chain, given):
        return given or waiting
