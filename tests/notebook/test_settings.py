"""The settings of `%mpreg config`."""

from collections.abc import Iterator

import pytest

from mpreg_lab.errors import MagicError
from mpreg_lab.notebook.settings import SETTINGS, change, current, reset


@pytest.fixture(autouse=True)
def as_at_first() -> Iterator[None]:
    reset()
    yield
    reset()


@pytest.mark.parametrize("key", SETTINGS)
def test_every_setting_accepts_its_example_and_can_be_reset(key: str):
    change(key, SETTINGS[key].placeholder)
    assert getattr(current, key) != SETTINGS[key].default

    reset(key)
    assert getattr(current, key) == SETTINGS[key].default


def test_none_clears_a_value_where_that_is_possible():
    change("timeout", "60")

    change("timeout", "none")

    assert current.timeout is None
    with pytest.raises(MagicError, match="'none' is not a whole number, 0 or more"):
        change("retries", "none")


@pytest.mark.parametrize(
    ("key", "word", "message"),
    [
        ("retires", "2", "there is no setting 'retires'. Did you mean 'retries'?"),
        (
            "timeout",
            "soon",
            "%mpreg config timeout: 'soon' is not a number of seconds. Write, for example: %mpreg config timeout 60",
        ),
        (
            "view",
            "big",
            "%mpreg config view: 'big' is not one of live, plain, none. Write, for example: %mpreg config view plain",
        ),
    ],
)
def test_a_wrong_setting_says_what_is_expected(key: str, word: str, message: str):
    with pytest.raises(MagicError) as caught:
        change(key, word)

    assert str(caught.value) == message
    assert all(getattr(current, key) == setting.default for key, setting in SETTINGS.items())
