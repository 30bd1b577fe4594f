"""The benchmark of calls over a websocket runs."""

import asyncio

from benchmarks.socket_calls import table


def test_the_table_has_figures_for_both_ways():
    rows = [line.strip("| ").split(" | ") for line in asyncio.run(table(calls=5, rounds=1)).splitlines()[2:]]

    assert [row[0] for row in rows] == ["a bare websocket", "`AsyncClient.call`"]
    assert all(float(figure.replace(",", "")) > 0 for row in rows for figure in row[1:])
