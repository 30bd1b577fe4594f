"""Measures how much of the rate of a service is used, and whether it refuses calls, while a node is killed.

python -m benchmarks.limits    takes about a minute, and prints a table
"""

from __future__ import annotations

import os
import platform
import urllib.request

from mpreg_lab import LocalCluster
from tests.support.limited_service import LimitedService

CALLS, AT_ONCE, PER_SECOND, WORK_S = 2000, 5, 100, 0.02


def measure(*, processes: bool) -> str:
    """Return a row of the table."""

    def fetch(url: str, number: int) -> int:
        with urllib.request.urlopen(f"{url}/{number}") as answer:
            return int(answer.read())

    with (
        LimitedService(AT_ONCE, PER_SECOND, WORK_S) as service,
        LocalCluster(3, slots=4, processes=processes) as cluster,
    ):
        limited = cluster.options(limit=AT_ONCE, rate=PER_SECOND, retries=2)
        results = limited.map(fetch, [service.url] * CALLS, range(CALLS))
        service.wait_for(CALLS // 2)
        cluster.faults.kill(list(cluster.nodes)[-1])
        if list(results) != list(range(CALLS)):
            raise SystemExit("the results are wrong")
    times_s = service.accepted_s
    share = (len(times_s) - 1) / (times_s[-1] - times_s[0]) / PER_SECOND
    return f"| {'processes' if processes else 'threads'} | {service.refused} | {service.most} | {100 * share:.0f} % |"


def main() -> None:
    rows = ["| nodes | refused | most at once | share of the allowed rate |", "| --- | --- | --- | --- |"]
    rows += [measure(processes=False), measure(processes=True)]
    machine = (
        f"{platform.system()} on {platform.machine()}, {os.cpu_count()} cores, Python {platform.python_version()}."
    )
    print("\n".join([*rows, "", machine]))


if __name__ == "__main__":
    main()
