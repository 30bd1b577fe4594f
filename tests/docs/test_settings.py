"""docs/reference/settings.md lists all settings and environment variables."""

import re

from mpreg_lab.notebook import settings
from tests.docs.pages import ROOT

PAGE = (ROOT / "docs/reference/settings.md").read_text(encoding="utf-8")
OF_SETTINGS, _, OF_VARIABLES = PAGE.partition("## Environment variables")
INTERNAL = {"MPREG_WORKERS"}
"""The package sets these for its own processes, and reads no value of the user."""


def test_each_setting_is_listed_with_its_default():
    listed = dict(re.findall(r"^\| `(\w+)` \| `(\w+)` \|", OF_SETTINGS, re.MULTILINE))

    assert listed == {name: settings.word(setting.default) for name, setting in settings.SETTINGS.items()}


def test_each_environment_variable_of_the_package_is_listed():
    source = "".join(path.read_text(encoding="utf-8") for path in (ROOT / "mpreg_lab").rglob("*.py"))
    in_source = set(re.findall(r'"(MPREG_[A-Z_]+|CPU_LIMIT|MEM_LIMIT|NO_COLOR)"', source))
    first_column = " ".join(re.findall(r"^\| (.+?) \|", OF_VARIABLES, re.MULTILINE))

    assert set(re.findall(r"`(\w+)`", first_column)) == in_source - INTERNAL
