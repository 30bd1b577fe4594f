"""The decorator `each`."""

import pytest

from tests.support.each import each


def test_it_is_called_with_every_input_and_names_all_that_fail():
    seen = []

    @each("n", [1, 2, 3, 4])
    def odd(n: int, tmp_path: None) -> None:
        seen.append(n)
        assert n % 2, "even"

    with pytest.raises(AssertionError) as raised:
        odd(tmp_path=None)

    assert seen == [1, 2, 3, 4]
    assert [line.split(":")[0] for line in str(raised.value).splitlines()] == ["fails with 2 inputs", "  2", "  4"]


@each("n", [1, 2])
def test_it_gets_fixtures(n: int, request: pytest.FixtureRequest):
    assert request.node.name == "test_it_gets_fixtures"
