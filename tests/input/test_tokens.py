"""Tokens as people save, paste and misplace them: they work, or the error does not contain them."""

import traceback

import pytest

from mpreg_lab import Client, LocalCluster
from mpreg_lab.cli import main
from mpreg_lab.errors import ConnectError
from tests.support.each import each

TOKEN = "Aa0-_" * 8 + "xyz"
OWN = "a-token-of-my-own"


@pytest.fixture(scope="module")
def url():
    with LocalCluster(1, token=TOKEN) as cluster:
        yield cluster.url


@each("token", [f"{TOKEN}\n", f"\ufeff{TOKEN}\r\n", f" {TOKEN}\xa0"])
def test_spaces_and_line_ends_around_a_token_are_ignored(url, monkeypatch, token):
    monkeypatch.setenv("MPREG_TOKEN", token)

    assert main(["status", url]) == 0
    with Client(url, token=token) as client:
        assert client.call("echo", 1) == 1


@each("token", [f"{OWN}\nmore", f"\u201c{OWN}\u201d", f"{OWN}\udce9", f"{OWN}\0"])
def test_a_token_that_cannot_be_sent_is_neither_in_the_error_nor_in_its_causes(url, token):
    with pytest.raises(ConnectError, match="not printable ASCII") as raised:
        Client(url, token=token)

    assert OWN not in "".join(traceback.format_exception(raised.value))


@each("address", [TOKEN, "{url}/?token=" + OWN, f"ws://{OWN}@127.0.0.1:{{port}}", f"ws://127.0.0.1:{TOKEN}"])
def test_a_token_in_an_address_is_neither_in_the_error_nor_in_its_causes(url, address):
    with pytest.raises(ConnectError, match=r"\*\*\*") as raised:
        Client(address.format(url=url, port=url.rpartition(":")[2]), token="another")

    told = "".join(traceback.format_exception(raised.value))
    assert OWN not in told
    assert TOKEN not in told


def test_the_command_line_does_not_repeat_a_token(url, tmp_path, capsys):
    (tmp_path / "two").touch(0o600)
    (tmp_path / "two").write_text(f"{OWN}\n{TOKEN}\n")
    (tmp_path / "one").write_text(TOKEN)
    for words, reason in (
        (["status", url, "--token-file", str(tmp_path / "two")], "has 2 lines"),
        (["status", url, "--token", OWN], "Use --token-file"),
        (["node", f"--token={OWN}"], "Use --token-file"),
        (["status", url, "--token-file", TOKEN], "No such file"),
        (["status", url, TOKEN], "unrecognized arguments"),
        (["run", str(tmp_path / "one")], "line 1"),
    ):
        assert main(words) != 0
        told = capsys.readouterr().err
        assert reason in told
        assert OWN not in told
        assert TOKEN not in told
