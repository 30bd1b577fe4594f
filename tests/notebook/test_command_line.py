"""How commands parse the line of a magic, and their help."""

import argparse
from typing import Any

import pytest

from mpreg_lab.cluster.local import LocalCluster
from mpreg_lab.errors import MagicError
from mpreg_lab.notebook.command_line import Command, delay, identifier, seconds, share, whole
from mpreg_lab.notebook.magics.commands import COMMANDS, overview
from mpreg_lab.notebook.magics.dispatch import FUNCTIONS, WORKFLOW
from mpreg_lab.notebook.magics.fault_words import FAULTS

ALL = [WORKFLOW, FUNCTIONS, *COMMANDS.values(), *FAULTS.values()]


@pytest.mark.parametrize("command", ALL, ids=lambda command: command.magic)
def test_help_describes_every_argument_in_80_columns(command: Command):
    text = command.help()

    assert max(map(len, text.splitlines())) <= 80
    assert command.summary.endswith(".")
    for argument in (*command.positionals, *command.options):
        assert argument.written in text
        assert argument.text


def test_help_shows_one_spelling_of_an_option_and_the_other_still_works(monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(WORKFLOW, "function", lambda target, *words, **options: options)

    shown = {word.rstrip(",") for word in WORKFLOW.help().split()}
    options = WORKFLOW.call(None, ["--out", "run", "--cluster", "lab", "-j", "2"])

    assert shown & {"-o", "--out", "-c", "--cluster", "-j", "--jobs"} == {"-o", "-c", "--jobs"}
    assert (options["out"], options["cluster"], options["jobs"]) == ("run", "lab", 2)


@pytest.mark.parametrize("command", [c for c in ALL if c.examples], ids=lambda command: command.magic)
def test_examples_of_the_help_can_be_read(command: Command, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(command, "function", lambda target, *words, **options: "read")

    for example in command.examples:
        assert example.startswith(command.magic)
        assert command.call(None, command.words(example.removeprefix(command.magic))) == "read"


@pytest.mark.parametrize(
    ("name", "default"), [("debug", "the first step that failed"), ("profile", "the slowest step")]
)
def test_help_names_the_step_that_a_command_takes_by_default(name: str, default: str):
    assert COMMANDS[name].positionals[0].text.endswith(f"Default: {default}")


def test_the_overview_names_every_command_in_80_columns():
    lines = overview().splitlines()

    assert max(map(len, lines)) <= 80
    assert all(any(line.startswith(f"  {name}") for line in lines) for name in COMMANDS)


def test_a_mistyped_option_gets_a_hint():
    with pytest.raises(MagicError, match=r"unrecognized arguments: --timout 3\. Did you mean --timeout\? "):
        WORKFLOW.call(None, ["name", "--timout", "3"])


def test_arguments_follow_from_the_signature():
    def paint(wall: str, share: float, *nodes: str, delay_s: float = 0.5, dry: bool = False) -> Any:
        """Paint a wall.

        Args:
            dry: Whether it
                is dry
        """
        return wall, share, nodes, delay_s, dry

    command = Command("%paint", paint)

    assert command.usage == "%paint SHARE NODE ... [options]"
    assert [argument.written for argument in command.options] == ["--delay SECONDS", "--dry", "--help"]
    assert command.call("north", ["0.5", "a", "b", "--dry"]) == ("north", 0.5, ("a", "b"), 0.5, True)
    assert "Whether it is dry" in command.help()


def test_start_has_the_switches_of_a_cluster_and_their_description():
    options = {argument.flags[-1]: argument for argument in COMMANDS["start"].options}

    assert options.keys() >= {"--processes", "--share-values", "--slots", "--transport"}
    assert options["--processes"].text in " ".join((LocalCluster.__doc__ or "").split())


@pytest.mark.parametrize(
    ("read", "good", "value", "bad"),
    [
        (seconds, "1.5", 1.5, ["0", "-1", "inf", "nan", "soon", ""]),
        (delay, "0", 0.0, ["-1", "inf", "nan", "soon"]),
        (share, "0.25", 0.25, ["-0.1", "1.1", "nan", "half"]),
        (whole, "3", 3, ["-1", "1.5", "three", ""]),
        (identifier, "run", "run", ["1st", "a b", "class", ""]),
    ],
)
def test_words_are_values_or_refused(read, good, value, bad):
    assert read(good) == value
    for word in bad:
        with pytest.raises(argparse.ArgumentTypeError):
            read(word)
