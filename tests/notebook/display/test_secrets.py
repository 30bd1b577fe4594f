"""Secrets are in nothing that a user saves or shares, and ordinary words are."""

import base64
import json
import re

import pandas as pd
import pytest

from mpreg_lab.client.runs.failed_items import item_note
from mpreg_lab.notebook.display.run_display import RunDisplay
from mpreg_lab.view.formats.values import result_preview
from mpreg_lab.workflow.model import SENT_FUNCTION, Step
from mpreg_lab.workflow.steps.masking import Mask
from tests.notebook.display.test_cell_variables import page_of, saved_html
from tests.notebook.display.test_cell_views import cell  # noqa: F401
from tests.notebook.magics.test_magics import run, shell  # noqa: F401

SETUP = """
import dataclasses
import pandas as pd
@dataclasses.dataclass
class Login:
    password: str
    n: int
def ask(*args, **options):
    return len(repr([args, options]))
def settings(n):
    return {"n": n, "score": n / 3, "accessToken": token()}
def table():
    return pd.DataFrame(map(settings, xs))
def refuse(n):
    raise OSError(f"401 for https://example.org/?n={n}&api_key={token()}")
def log_in(user, password):
    return user
word = token()
api_keys = [word + "-first", word + "-second"]
config = {"shop": {"api_key": word + "-shop"}}
urls = [f"/{word}-shop/{n}" for n in xs]
api_key = word + "-of-the-notebook"
"""


def everything_of(ran):
    live = RunDisplay(ran)
    assert live.wait(30)
    pages = [page_of(ran, key=each.key, target=to) for each in page_of(ran).variables for to in (None, "file")]
    text = json.dumps([live.view.get_state(), saved_html(ran), ran.to_html(), ran.to_mermaid(), repr(pages)])
    live.release()
    return text + "".join(base64.b64decode(each).decode() for each in re.findall(r"svg\+xml;base64,([\w+/=]+)", text))


def test_a_secret_is_masked_wherever_it_has_its_name(cell, shell):  # noqa: F811
    run(shell, SETUP)
    leaks = {}
    for text in (
        "ys = [ask(**each) for each in [{'n': n, 'api_key': word} for n in xs]]",
        "ys = [ask(password) for password in (word, word + 'x')]",
        "ys = [ask(url) for url in [f'https://a.example/{n}?token={word}' for n in xs]]",
        "ys = [ask(url) for url in [f'db://me:{word}@a.example/{n}' for n in xs]]",
        "ys = [ask(url) for url in [f'/{api_key}/{n}' for n in xs]]",
        "ys = [ask(login) for login in [Login(word, 1), Login(word, 2)]]",
        "ys = [ask(n, headers={'Authorization': word}) for n in xs]",
        "ys = [settings(n) for n in xs]",
        "ys = [refuse(n) for n in xs]",
        "y = ask(1, api_key)",
        "y = ask(1, secret='hush-42')",
        "y = settings(1)",
        "y = table()",
        "y = table().T",
        "ys = [ask(k) for k in api_keys]",
        "ys = [ask(url) for url in urls]",
        "y = ask(auth=('me', word), secret=word.encode(), passwords=[word])",
        "ys = [log_in(n, word) for n in xs]",
        "password: str = 'hush-42'\nsecret   = 'hush-42'\ny = ask(1)",
        "db_password = token()",
    ):
        if found := re.findall(".{40}hush-42", everything_of(cell(text, ""))):
            leaks[text] = found

    assert not leaks, json.dumps(leaks, indent=1)


def test_ordinary_values_stay(monkeypatch):
    for name, value in {"MODEL": "resnet50", "SORT_KEY": "order_date", "POSTGRES_PASSWORD": "postgres"}.items():
        monkeypatch.setenv(name, value)
    columns = {
        "model": ("resnet50", "order_date", "postgres", "https://a.example:8080/?key=price&page=2", "f(api_key=key)"),
        "key": ("sales_2024_north", "efficientnetb0", "logs/20240101T120000", "part-3f9a1b2c4d5e.parquet"),
        "cost_per_token": ("1.5e-05",),
        "tokens": ("list of 12", "New York"),
        "password": (999, "999", "0.25"),
        "token": ("Elephant", "<|endoftext|>", "##ing", "doesn't", 50256),
        "max_tokens": (100, "1000000"),
        "tokenizer": ("gpt2-medium",),
        "password_file": ("vault-1.txt",),
        "author": ("x_1234567",),
    }

    assert Mask().columns(columns) == columns


HASHES = ["0f3a9c1d5e7b2468ace013579bdf2468", "9b8c7d6e5f4a3b2c1d0e9f8a7b6c5d4e"]
DATA = {
    "token": ["long-term", "NASA", "eBay", "O'Brien", "SARS-2", "#go_2", "gpt-4o", "misunderstandings", "U.K."],
    "credential": ["Ph.D.", "RN", "FNP-BC"],
    "payment_authorization": ["approved", "declined"],
    "account_key": ["AC-77012", "AC-77013"],
    "patient_key": HASHES,
    "order_key": ["3f2b8c1a-9d4e-4f6a-8b7c-1a2b3c4d5e6f", "4a2b8c1a-9d4e-4f6a-8b7c-2a2b3c4d5e6f"],
}


def test_words_and_ids_in_results_are_shown(cell, shell, monkeypatch):  # noqa: F811
    run(shell, SETUP + "def same(value): return value")
    monkeypatch.setattr("__main__.token", "long-term", raising=False)  # The variable of an earlier loop.
    results = [{"password": 48211, "the": 990001, "secret": 7}, {"secret": "ADJ", "stop_token": "END_OF_TURN"}]
    for name, column in DATA.items():
        results += [pd.DataFrame({name: column}), [{name: each} for each in column]]
    results.append({"tokens": 5 * DATA["token"]})

    for result in results:
        shell.user_ns["data"] = result
        ran = cell("y = same(data)", "")
        assert ran.to_json() == ran.to_json(secrets=True)
        assert not re.search(r"•••|\$token", str(result_preview(result)))


def test_secrets_are_masked_also_among_words_and_in_results():
    secrets = ["hush-42", "my-secret-token", "qWkZpLxRtVbNmJhG", "abcd-efgh-ijkl-mnop", "0x" + 2 * HASHES[0], *HASHES]
    for name in ("token", "slack_token", "credentials", "Authorization", "account_key"):
        assert all(Mask()(secret, name) == "•••" for secret in secrets), name
    assert Mask()("swordfish", "credentials") == Mask()("swordfish", "secret") == "•••"
    assert Mask().column(["one", "two", HASHES[0]], "token", are_results=True) == ["one", "two", "•••"]
    for name in ("key", "api_key", "encryption_key", "token"):
        assert Mask().column(HASHES, name, are_results=True) == ["•••", "•••2"], name
    assert Mask().columns({"weather_key": HASHES}) == {"weather_key": ("•••", "•••2")}
    assert "4711" not in str(result_preview({"user": "me", "port": 5432, "password": 4711}))


def test_a_password_or_a_login_is_masked_although_it_consists_of_words():
    secrets = {"pwd": "OpenSesame!", "auth": "ann:meadow", "cookie": "user=admin"}
    for name, secret in {**secrets, "Authorization": "Bearer meadow"}.items():
        assert Mask()(secret, name) == "•••", name
    assert Mask().column(["OpenSesame!", "meadow", "garden"], "pwd")[0] == "•••"


PASSPHRASES = ["amber-walrus-piano", "GreenValleyPiano", "quiet_river_otter", "orangepianoriveravenue"]


def test_a_passphrase_is_masked_unless_it_stands_among_words():
    for name in ("token", "vault_token", "auth", "credential"):
        assert {Mask()(phrase, name) for phrase in PASSPHRASES} == {"•••"}, name
        assert Mask().column(PASSPHRASES, name) == ["•••", "•••2", "•••3", "•••4"], name
    for word in (
        "twenty-year-old",
        "internationalization",
        "machine-learning",
        "analog-to-digital",
        "New York City Area",
    ):
        assert Mask()(word, "token") == word
    code = ["window", "addEventListener", "click"]
    assert Mask().column(code, "token") == code


def test_views_lack_passphrases_and_the_keys_of_any_service(cell, shell):  # noqa: F811
    run(shell, SETUP + "def keys(name): return pd.DataFrame({name: hashes})")
    shell.user_ns.update(phrases=PASSPHRASES, hashes=HASHES)

    shown = everything_of(cell("ys = [ask(token=token) for token in phrases]", "--no-assign"))

    assert not [phrase for phrase in PASSPHRASES if phrase in shown]
    for name, is_id in {
        "mailgun_key": False,
        "user_acme_key": False,
        "ShipmentKey": True,
        "wind_turbine_key": True,
        "dim_sales_key": True,
    }.items():
        assert (HASHES[0] in cell(f"y = keys({name!r})", "--no-assign").to_html()) == is_id, name


def test_masking_can_be_turned_off(cell, shell):  # noqa: F811
    run(shell, SETUP)

    run(shell, "%mpreg config mask off")
    shown = cell("y = table()", "--no-assign").to_html()
    run(shell, "%mpreg config --reset")

    assert "hush-42" in shown
    assert "hush-42" not in cell("y = table()", "--no-assign").to_html()


def test_the_note_on_a_failed_item_lacks_its_password():
    step = Step("login", SENT_FUNCTION, (lambda user, password: None, "me", "hush-42"))

    assert "'me', '•••'" in str(item_note(step))


@pytest.mark.parametrize("column", ["session_key", "jwt_key", "deploy_key", "wallet_key"])
def test_a_digest_is_no_id_in_the_column_of_a_key_for_a_service(column):
    digests = ["cfcd208495d565ef66e7dff9f98764da", "c4ca4238a0b923820dcc509a6f75849b"]

    assert "cfcd208495d5" not in repr(result_preview(pd.DataFrame({column: digests})))
    assert "cfcd208495d5" in repr(result_preview(pd.DataFrame({"customer_key": digests})))


def test_a_pin_is_no_count():
    assert Mask().column([1000, "1000"], "password") == ["•••", "•••2"]


@pytest.mark.parametrize(("count", "shown"), [(30, "/$api_keys.0"), (31, "/made-up-000")])
def test_only_short_lists_of_the_notebook_are_searched(monkeypatch, count, shown):
    monkeypatch.setattr("__main__.api_keys", [f"made-up-{n:03}" for n in range(count)], raising=False)

    assert Mask()("/made-up-000") == shown


def test_different_secrets_stay_different():
    assert Mask().columns({"API-Key": ["a", "b", "a"]}) == {"API-Key": ("•••", "•••2", "•••")}


def test_a_report_has_the_last_value_of_a_cell_but_none_that_it_only_assigns(cell):  # noqa: F811
    report = cell("word = token()\nn = scale(1234, 1001)\nn").to_html()

    assert ("hush-42" in report, "1235234" in report) == (False, True)


def test_json_has_a_secret_only_on_request(cell, shell):  # noqa: F811
    run(shell, SETUP)
    for text in ("y = settings(1)", "y = table()", "secret = token()", "ys = [settings(n) for n in xs]"):
        ran = cell(text, "")

        assert "hush-42" not in ran.to_json(), text
        assert "hush-42" in ran.to_json(secrets=True), text
