"""Files as editors, PowerShell and spreadsheets save them, and paths as people type them."""

import codecs
import io
import json
import sys
from pathlib import Path

import pytest
import trustme

from mpreg_lab import Client, LocalCluster, Run, Step, Workflow
from mpreg_lab.cli import main
from mpreg_lab.cluster.standalone import read_token, write_token
from mpreg_lab.errors import ClusterSpecError, SavedRunError
from mpreg_lab.support import files
from mpreg_lab.transport.tls import Tls
from mpreg_lab.types import Secret
from tests.support.each import each

SAVED = {
    "UTF-8": str.encode,
    "UTF-8 with a mark": lambda text: text.encode("utf-8-sig"),
    "CR LF": lambda text: text.replace("\n", "\r\n").encode(),
    "CR": lambda text: text.replace("\n", "\r").encode(),
    "PowerShell": lambda text: codecs.BOM_UTF16_LE + text.replace("\n", "\r\n").encode("utf-16-le"),
    "UTF-16, big-endian": lambda text: codecs.BOM_UTF16_BE + text.encode("utf-16-be"),
    "UTF-32": lambda text: text.encode("utf-32"),
}


@pytest.fixture
def home(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setattr(sys, "path", list(sys.path))
    return tmp_path


@pytest.fixture(scope="module")
def run():
    with LocalCluster(1) as cluster:
        cluster.register(lambda x: 1 / x, name="inverse")
        yield cluster.run(Workflow([Step("text", "echo", ("é\r\n",)), Step("bad", "inverse", (0,))]), check=False)


@each("form", SAVED)
def test_a_workflow_and_its_functions_give_the_same_result_however_they_were_saved(home, capsys, form):
    (home / "saved_suffix.py").write_text("SUFFIX = '!'\n")
    (home / "saved_steps.py").write_bytes(
        SAVED[form]("from saved_suffix import SUFFIX\ndef shout(text):\n    return 'ü' + text + SUFFIX\n")
    )
    (home / "flow").write_bytes(SAVED[form]("a = shout('''é\n''')\nb = shout(a)\n"))

    assert main(["run", "--json", "~/flow", "--functions", "~/saved_steps.py"]) == 0
    assert json.loads(capsys.readouterr().out) == {"b": "üüé\n!!"}


@each("form", SAVED)
def test_standard_input_is_read_like_a_file_whatever_the_locale_is(monkeypatch, capsys, form):
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(SAVED[form]("a = echo('é')\n")), "cp1252"))

    assert main(["run", "--json", "-"]) == 0
    assert json.loads(capsys.readouterr().out) == {"a": "é"}


@each("form", SAVED)
def test_a_saved_run_loads_however_it_was_saved_again(run, form):
    assert Run.from_json(SAVED[form](run.to_json()))["text"] == "é\r\n"
    assert Run.from_json("\ufeff" + run.to_json())["text"] == "é\r\n"


@each("form", SAVED)
def test_a_token_file_is_read_however_it_was_saved(home, form):
    (home / "token").touch(0o600)
    (home / "token").write_bytes(SAVED[form]("# the lab\n\n #abc \n"))

    assert read_token(Path("~/token")) == "#abc"


def test_certificates_are_read_from_the_home_folder_as_powershell_saves_them(home):
    authority = trustme.CA()
    (home / "ca.pem").write_bytes(SAVED["PowerShell"](authority.cert_pem.bytes().decode()))
    pem = authority.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.bytes().decode()
    (home / "node.pem").write_bytes(SAVED["PowerShell"](pem))
    tls = Tls("~/node.pem", ca="~/ca.pem")

    with LocalCluster(1, tls=tls) as cluster, Client(cluster.url, tls=Tls(ca="~/ca.pem")) as client:
        assert cluster.url.startswith("wss://")
        assert client.call("echo", 1) == 1


def test_other_encodings_are_refused_with_the_line_and_the_remedy(home, capsys):
    (home / "flow").write_bytes("a = echo(1)\r\nb = echo('é')\r\n".encode("cp1252"))
    (home / "latin.py").write_bytes("\n\ndef f(): return 'é'\n".encode("cp1252"))
    (home / "good").write_text("a = f()\n")

    assert main(["run", "~/flow"]) == 2
    assert "line 2 is not valid UTF-8. Save the text as UTF-8" in capsys.readouterr().err
    assert main(["run", "~/good", "--functions", "~/latin.py"]) == 2
    assert "line 3 is not valid UTF-8" in capsys.readouterr().err
    with pytest.raises(SavedRunError, match="UTF-16 without a byte order mark"):
        Run.from_json("{}".encode("utf-16-le"))


def test_a_path_in_place_of_a_saved_run_is_named():
    with pytest.raises(TypeError, match="read_bytes"):
        Run.from_json(Path("run.json"))


def test_a_python_file_can_declare_its_encoding(tmp_path):
    (tmp_path / "old.py").write_bytes("# coding: cp1252\r\nx = '€'\r\n".encode("cp1252"))

    assert files.read_python(tmp_path / "old.py") == "# coding: cp1252\nx = '€'\n"


def test_a_tilde_is_the_home_folder_in_every_path(home, run):
    for form in ("json", "html", "svg", "dot", "mermaid", "trace", "python"):
        text = getattr(run, f"to_{form}")(f"~/{form}")
        assert (home / form).read_text(encoding="utf-8") == text
    run.save_failure("bad", "~/failure")
    write_token(Path("~/token"), Secret("abc"))

    assert (home / "failure").is_file()
    assert Run.load_failure("~/failure").args == (0,)
    assert (home / "token").read_text() == "abc\n"
    assert files.user_path("~$draft.json") == Path("~$draft.json")


def test_endless_and_huge_files_are_refused(tmp_path, capsys):
    with (tmp_path / "huge").open("wb") as file:
        file.truncate(1 << 36)

    assert main(["run", str(tmp_path / "huge")]) == 2
    assert "larger than 64 MiB" in capsys.readouterr().err
    with pytest.raises(ClusterSpecError, match="larger than 64 KiB"):
        read_token(Path("/dev/zero"))
    with pytest.raises(OSError, match="larger than 64 MiB"):
        Run.load_failure(tmp_path / "huge")


def test_a_file_with_the_signature_of_its_format_can_have_any_size(tmp_path, run):
    text = run.to_json(tmp_path / "run.json")

    assert files.read_bytes(tmp_path / "run.json", 1000, signature='"mpreg_lab run"') == text.encode()
    with pytest.raises(OSError, match="larger than"):
        files.read_bytes(tmp_path / "run.json", 1000, signature="other format")
