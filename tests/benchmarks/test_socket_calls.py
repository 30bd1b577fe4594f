"""The benchmark of calls over a websocket runs."""

import asyncio

import pytest

from benchmarks.socket_calls import table


@pytest.mark.weekly
@pytest.mark.slow
def test_the_table_has_figures_for_each_way():
    rows = [line.strip("| ").split(" | ") for line in asyncio.run(table(calls=5, rounds=1)).splitlines()[2:]]

    assert {"a bare websocket", "`AsyncClient.call`", "1 MB: `AsyncClient.call`"} < {row[0] for row in rows}
    assert all(float(figure.replace(",", "")) > 0 for row in rows for figure in row[1:])
