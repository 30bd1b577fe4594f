"""Cached cells that call a service pay once, or name the cookies that make them pay again."""

import warnings

import pytest

from tests.notebook.parallel.comparing import open_notebook
from tests.support.paid_service import PaidService

SETUP = """
import requests
client = requests.Session()
client.trust_env = False
def ask(text):
    return client.get(f"{url}/{text}").text
"""
TEXTS = ["a", "b", "c"]
CELLS = [
    "%%mpreg_parallel --threads --cache\nout = []\nfor t in 'abc':\n    out.append(client.get(f'{url}/{t}').text)",
    "%%mpreg_parallel --threads --cache\nout = [ask(text) for text in 'abc']",
    "%%mpreg_workflow --assign --cache\nout = [ask(text) for text in 'abc'];",
]


@pytest.fixture(scope="module")
def notebook(tmp_path_factory):
    with open_notebook(tmp_path_factory.mktemp("cells"), "%mpreg start 1") as notebook:
        yield notebook


@pytest.mark.parametrize("cell", CELLS)
def test_only_a_trial_request_makes_a_cell_pay_again_and_one_warning_says_so(notebook, cell):
    def bill():
        service.billed.clear()
        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always", RuntimeWarning)
            seen = notebook.run(cell)
        assert seen.error is None
        assert notebook.shell.user_ns["out"] == ["A", "B", "C"]
        said = [*seen.printed.splitlines(), *seen.said.splitlines(), *(str(each.message) for each in caught)]
        return sorted(service.billed), [text[:21] for text in said if "(the network)" not in text]

    with PaidService() as service:
        setup = f"url = {service.url!r}{SETUP}"
        notebook.begin(setup)
        first, again = bill(), bill()
        notebook.run(f"client.close()\n{setup}")
        with_new_client = bill()
        notebook.run("ask('trial')")
        after_trial = bill()
        notebook.run("client.close()")

    assert [first, again, with_new_client] == [(TEXTS, []), ([], []), ([], [])]
    assert after_trial == (TEXTS, ["'client' has cookies "])
