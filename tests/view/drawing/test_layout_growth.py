"""The work of a layout is about linear in the lines of a cell."""

import sys

from mpreg_lab.view.drawing.layout import layout


def lines_run(count, far_edges):
    edges = [(vertex, vertex + 1) for vertex in range(count - 1)] + far_edges(count)
    events = []

    def trace(_frame, event, _argument):
        events.append(event)
        return trace

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        layout([(80, 30)] * count, edges)
    finally:
        sys.settrace(before)
    return len(events)


def test_a_line_that_all_others_use_or_that_uses_all_others_costs_the_same_for_each():
    shapes = {
        "source": lambda count: [(0, vertex) for vertex in range(2, count)],
        "sink": lambda count: [(vertex, count - 1) for vertex in range(count - 2)],
    }
    for name, far_edges in shapes.items():
        assert lines_run(300, far_edges) < 11 * lines_run(30, far_edges), name
