"""A value that is too deep for pickle is named with its class and the cause."""

import pytest

from mpreg_lab.values.packing.blame import CannotTravelError, check_serialisable


class Text(str):
    page = None


def nested(depth):
    value = []
    for _ in range(depth):
        value = [value]
    return value


def test_the_outermost_object_is_named():
    text = Text("a title")
    text.page = nested(100_000)

    with pytest.raises(CannotTravelError) as raised:
        check_serialisable({"other": 1, "title": text})

    assert raised.value.path == "value['title']"
    assert "Text that is nested too deeply for pickle (str(value) has" in raised.value.culprit
