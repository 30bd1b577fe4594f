"""Keeps secrets out of labels, tables, the state of widgets and reports, which users save and share.

A secret is known by its name: that of its parameter, key or column, of its part of a URL, or of the variable of the
notebook or the environment that holds it. `key`, `token` and `credential` also name ordinary things, so their values
decide. A column tells more than one value: among words, `GPT-4o` is a word too.

The texts of all other variables are replaced by their names, depending on where they stand:

| place                            | method              | hidden texts                              |
| -------------------------------- | ------------------- | ----------------------------------------- |
| results and items                | `Mask()(value)`     | those with a random part                  |
| errors, and the code of exports  | `message`, `pieces` | also what may be a password               |
| other arguments                  | `argument`          | all                                       |
"""

from __future__ import annotations

import os
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from functools import cached_property, lru_cache
from typing import Any, Literal

from .variable_texts import (
    MOST_SETTINGS,
    Held,
    has_random_part,
    held_texts,
    is_in_code,
    is_path,
    random_parts,
    variables,
)

is_on = True
"""False after `%mpreg config mask off`."""

_HIDDEN = "•••"
_SHORTEST = 8
"""A shorter secret is only hidden under its name. In other texts, it could occur by chance."""
_SHORTEST_PASSWORD = 6
"""Errors and exports lack shorter texts too, if these stand there as words."""
_LONGEST_ARGUMENT = 10_000
"""A longer text is only searched where a view shows it."""

_NUMBERS = re.compile(r"[-+.,:/\d T]+")
_PLAIN_NAME = re.compile(r"[a-z]+(_[a-z]+)?|https?://[\w.:-]+(/[a-z]+|/v\d)*/?")
"""A column, or the address of a service."""
_WORDS = re.compile(r"[A-Z]+(?![a-z])|[A-Z]?[a-z]+")
_NAMES: dict[Literal["password", "secret", "credential", "pwd", "token", "key"], re.Pattern[str]] = {
    "password": re.compile(r"(pass(word|wd|phrase)s?|_pwd|(db|smtp|user)_pass)$"),
    "secret": re.compile(
        r"(secret|(api|access|secret|private|license|subscription|signing)_?key"
        r"|(api|access|auth|bearer|refresh|session|secret|bot|hf|github)_?token)s?$"
    ),
    "credential": re.compile(r"(credential|authorization|account_?key)s?$"),
    "pwd": re.compile(r"^pwd$"),
    "token": re.compile(r"(^|_)(tokens?|auth|cookie)$"),
    "key": re.compile(r"(^|_)(keys?|sig|signature)$"),
}
_ALWAYS_SECRET = ("password", "secret", "credential")
"""The kinds of names under which even a plain word can be a secret."""
_ORDINARY = re.compile(r"\W*[^\W\d]?[^\W\dA-Z_]{0,14}('[a-z]+)?\W*|.{0,5}|[-+.,\d]+|[<\[].*[>\]…]|/.*", re.DOTALL)
"""A word, a number, a list, a path, or a token of a language model."""
_TERM = re.compile(r"[A-Z]{1,6}[- ]?\d{1,6}|0x[\da-fA-F]{40}")
"""An abbreviation with a number, such as COVID-19 or A-1001, or the public address of a coin."""
_LOGIN = re.compile(r"Bearer \S+|[^\W\d]\w+[:=]\w\S+")
"""A header, a user with a password, or a cookie."""
_TAG = re.compile(r"[A-Za-z]{1,5}")
_PLACEHOLDER = re.compile(r"(?i)secret|token|passw|key")
_CONSONANTS = re.compile(r"(?i)[b-df-hj-np-tv-xz]{5}")
_DIGEST = re.compile(r"(?i)[\da-f]{12,}…?|[\da-f]{8}(-[\da-f]{4}){3}-[\da-f]{12}")
_WITH_IDS = """
    account activity address admission agent aircraft airline airport alarm album alert animal answer applicant
    appointment area article artist assay asset athlete attribute author bank basket batch battery bed bike bill bin
    bird block bond book booking borehole borrower branch brand bucket building buoy bus business buyer cable cache
    calendar call camera campaign candidate car cargo carrier cart case category cell channel child chunk circuit city
    claim class clinic club cluster cohort colony column comment commit community company component composite compound
    config contact container content contract conversation country county course crew crop currency cust customer
    dataset date day deal dealer dedup dedupe defect delivery department depot destination device diagnosis diff dim
    dimension disease district doc doctor document donor dose driver drone drug dwelling edge employee encounter
    engine entity entry episode equipment event exam expense experiment facility fact factory family farm fault
    feature feeder field file film firm fleet flight floor fold food foreign forest fund galaxy game gauge gene
    generator genome geo geography group guest harvest hash hospital hotel hour house household hub id idempotency
    image incident index ingredient inspection institution instrument inventory inverter invoice issue item job join
    journal journey label lake lane lead league lease lesson line link listing loan location lookup lot machine
    manager manufacturer market match material measurement medication member merchant merge message meter metric mine
    model molecule month motor movie municipality museum natural neighborhood neighbourhood node nurse object
    observation offer office order org organisation organization origin outage outlet owner package page pair pallet
    panel paper parcel parent part participant partition partner party passenger patient payer payment period person
    photo pipe place plan plant plate player plot policy port portfolio position post practitioner prescription
    primary probe procedure product profile project promotion property protein provider province publication pump
    pupil purchase quarter query question race rack reactor reading receipt recipe record ref reference refund region
    rental report request reseller reservation reservoir resident respondent response restaurant result return review
    ride rider river road room rotor route row run sale sample satellite scan scenario school season section segment
    seller sensor sentence sequence series shard shelf shift ship shipment shop simulation site sku snapshot song sort
    source species specimen staff star state station status step stop store strain street student study subject
    subscriber substation supplier surrogate survey symptom table tag tank target task taxon teacher team tenant
    territory ticket tile time tissue topic tower town track trade train transaction transformer treatment tree trial
    trip truck turbine txn type unique unit university user valve variant vehicle vendor version vessel video village
    visit visitor voter voyage wafer wagon ward warehouse week well year zone
"""
_ID = re.compile(rf"(^|_)({'|'.join(_WITH_IDS.split())})s?_key$")
"""Only its name tells `customer_key` from `mailgun_key`. Unknown names are masked, because a leak goes unnoticed."""
_LINKING_WORD = re.compile(r"(?i)a|an|and|as|at|by|de|for|in|la|non|of|off|on|or|per|the|to|up|with")
_MEASURED = re.compile(r"-?\d+\.\d+|-?\d(\.\d+)?e[-+]\d+|\d{1,3}|nan")
"""A result such as `cost_per_token`, or the count of the word "password" in a text."""
_FILE = re.compile(r"[^?]*\.[a-z][a-z\d]{1,6}")
_TIME_STAMP = re.compile(r"\d{8}T\d{4,6}")
_RUN = re.compile(r"[A-Za-z0-9]{12,}")
_MIXED = re.compile(r"\d[A-Za-z]+\d")
_NAMED_PARTS = [
    re.compile(r"(?<=://)[^/\s:@]*:(?P<value>[^/\s{}]+(?=@)|(?!\d)[^/\s@]+(?=…))"),
    re.compile(r"\bBearer (?P<value>[\w.~+/=-]{8,})"),
    re.compile(r"(?:[?&;#]|(?<!\S)--|\b (?=password=))(?P<name>[\w-]{3,40})=(?P<value>[^&;\s'\"{}]+)"),
    re.compile(
        r"""\b(?P<name>[\w-]{3,40})(?:['"]\]?|: ?str)? {0,30}[:=] {0,30}[br]?"""
        r"""(?P<quote>['"])(?P<value>(?:(?!(?P=quote)).)+)"""
    ),
]
"""The password of a URL, a header, a part of a query or a command, and a text in code or in a repr."""
_MAY_HAVE_PARTS = re.compile("[:=]|Bearer ")


class Mask:
    """Replaces the secrets in values. Different secrets get different texts, so that their items stay apart.

    Attributes:
        names: Those of the secrets that it has hidden.
    """

    def __init__(self) -> None:
        self.names: set[str] = set()
        self._numbers: dict[object, int] = {}

    def __call__(self, value: Any, name: object = "") -> Any:
        """Return a value as it may be shown under this name. Objects are unchanged: mask their texts."""
        if not is_on:
            return value
        if not isinstance(value, str):
            return self._other(value, name) if may_name_secret(name) else value
        if isinstance(name, str) and _is_secret(name, value):
            return self._hide(value, name)
        if len(value) < _SHORTEST:
            return value
        for secret, holder in self._known_for(value).items():
            if secret[:_SHORTEST] in value:
                value = self._without(value, secret, holder)
        if _MAY_HAVE_PARTS.search(value):
            for pattern in _NAMED_PARTS:
                value = pattern.sub(self._hide_part, value)
        return value

    def message(self, text: str) -> str:
        """Return an error or a traceback. A library may quote any argument there."""
        text = self(text)
        for secret, holder in self._passwords_in(text).items() if is_on else ():
            text = re.sub(_as_word(secret), f"${holder}".replace("\\", "/"), text)
        return text

    def argument(self, value: Any, name: object = "", depth: int = 3) -> Any:
        """Return an argument that is no item of a loop. Any text that a variable has is replaced by its name."""
        kind = type(value)
        if not is_on or not depth:
            return value
        if kind is str and len(value) <= _LONGEST_ARGUMENT:
            return f"${holder}" if (holder := self._holder_of(value)) else self.message(self(value, name))
        if kind in (list, tuple) and len(value) <= MOST_SETTINGS:
            return kind(self.argument(item, "", depth - 1) for item in self(value, name))
        if kind is dict and len(value) <= MOST_SETTINGS:
            return {key: self.argument(item, key, depth - 1) for key, item in value.items()}
        return self(value, name)

    def pieces(self, text: str, name: str = "") -> list[tuple[str, str]]:
        """Divide a text of exported code. A secret comes with the name of its variable, and other pieces with none."""
        if not is_on:
            return [(text, "")]
        certain = self._known_for(text)
        known = self._passwords_in(text) | certain
        if text in known or _is_secret(name, text):
            return [(text, known.get(text, name))]
        inside = sorted((secret for secret in known if secret in text), key=len, reverse=True)
        patterns = [re.escape(secret) if secret in certain else _as_word(secret) for secret in inside]
        found = re.split(f"({'|'.join(patterns)})", text) if inside else [text]
        pieces = [(piece, known.get(piece, "")) for piece in found if piece]
        rest = "".join(_HIDDEN if holder else piece for piece, holder in pieces)
        return pieces if self(rest) == rest else [(text, name or "secret")]

    def column(self, cells: Sequence[Any], name: str, *, are_results: bool = False) -> Sequence[Any]:
        """Do the same for many values, of which each text is only searched once.

        Args:
            are_results: Whether steps have returned them. A step is given the keys of services, and returns ids.
        """
        if _kind(name) == "password":
            return [self(cell, name) for cell in cells]
        texts = dict.fromkeys([cell for cell in cells if isinstance(cell, str)])
        data = _data_among(texts, name, are_results=are_results)
        changed = {text: shown for text in texts if (shown := self(text, "" if text in data else name)) != text}
        return [changed.get(cell, cell) if isinstance(cell, str) else cell for cell in cells] if changed else cells

    def columns(self, columns: Mapping[str, Sequence[Any]]) -> dict[str, tuple[Any, ...]]:
        """Do the same for the parameters of items, by their names."""
        return {name: tuple(self.column(column, name)) for name, column in columns.items()}

    def _other(self, value: Any, name: Any) -> Any:
        kind = type(value)
        if kind is tuple and len(value) == 2 and name == "auth" and type(value[1]) is str:
            return value[0], self._hide(value[1], name)  # A user and a password.
        if kind in (list, tuple) and _kind(name) in _ALWAYS_SECRET:
            return kind(self.column(value, name))
        if kind is bytes and _is_secret(name, value[:200].decode("latin-1")):
            return self._hide(value, name)
        is_pin = kind is int and value >= 1000 and _kind(name) == "password"
        return self._hide(value, name) if is_pin else value

    @cached_property
    def _known(self) -> dict[str, str]:
        """The secrets in the variables of the notebook and the environment, with their names. The longest is first."""
        found: dict[str, str] = {}
        for name, value in variables().items():
            if type(value) is str and _is_secret(name, value) and _is_distinctive(value):
                found[value] = name
            elif type(value) in (dict, list, tuple):
                for secret, path in _in_settings(value, name, depth=2):
                    found.setdefault(secret, path)
        for name, text in os.environ.copy().items():
            found.update(dict.fromkeys(_in_environment(name, text), name))
        return dict(sorted(found.items(), key=lambda pair: -len(pair[0])))

    @cached_property
    def _held(self) -> list[Held]:
        return held_texts()

    @cached_property
    def _with_random(self) -> dict[str, str]:
        """`_known`, and the texts of other variables that have random parts."""
        found = self._known.copy()
        for held in self._held:
            if (parts := random_parts(held.text)) and not (_DIGEST.fullmatch(held.text) and self._is_id(held)):
                for secret in (held.text, *parts):  # An error may quote only the end of a URL.
                    found.setdefault(secret, held.holder)
        return dict(sorted(found.items(), key=lambda pair: -len(pair[0])))

    def _known_for(self, text: str) -> dict[str, str]:
        """Return the secrets that a text can have. Most cells of a table need no search through all variables."""
        return self._with_random if has_random_part(text) else self._known

    @cached_property
    def _holders(self) -> dict[str, Held]:
        """A variable for each text. A list comes first, because the variable of a loop keeps its last item."""
        last_first = self._held[::-1]
        return {held.text: held for held in sorted(last_first, key=lambda held: held.is_item) if held.text}

    def _holder_of(self, text: str) -> str:
        """Return the variable that has a text. Empty: there is none, or it is an item that the code lists."""
        held = self._holders.get(text)
        return "" if held is None or (held.is_item and is_in_code(text)) else held.holder

    def _passwords_in(self, text: str) -> dict[str, str]:
        """Return the texts of variables in a text that may be secrets without a random part, the longest first."""
        found = sorted((each for each in self._holders if each in text), key=len, reverse=True)
        return {each: holder for each in found if _may_be_password(each) and (holder := self._holder_of(each))}

    def _is_id(self, held: Held) -> bool:
        """Whether a digest is in a list of digests, such as the commits of a sweep."""
        if held.is_item:
            prefix = held.holder.rpartition(".")[0] + "."
            return all(_DIGEST.fullmatch(each.text) for each in self._held if each.holder.startswith(prefix))
        return any(each.is_item and each.text == held.text and self._is_id(each) for each in self._held)

    def _hide(self, secret: Any, name: str) -> str:
        holders = self._with_random.values() if str(secret).startswith("$") else ()
        if str(secret).startswith(_HIDDEN) or secret in {f"${holder}" for holder in holders}:
            return str(secret)  # Another mask has hidden it.
        self.names.add(name)
        if holder := self._known_for(str(secret)).get(secret):
            return f"${holder}"
        number = self._numbers.setdefault(secret, len(self._numbers) + 1)
        return _HIDDEN if number == 1 else f"{_HIDDEN}{number}"

    def _without(self, text: str, secret: str, holder: str) -> str:
        """Replace a secret, also where the text was shortened in the middle of it."""
        masked = text.replace(secret, f"${holder}")
        before, start, rest = masked.rpartition(secret[:_SHORTEST])
        if start and rest.endswith("…") and secret.startswith(start + rest[:-1]):
            masked = f"{before}${holder}…"
        if masked != text:
            self.names.add(holder)
        return masked

    def _hide_part(self, found: re.Match[str]) -> str:
        name, value = found.groupdict().get("name", "password"), found["value"]
        is_key_of_url = found[0][0] in "?&" and _kind(name) is not None and _is_distinctive(value)
        if not (is_key_of_url or _is_secret(name, value)):
            return found[0]
        return found[0].removesuffix(value) + self._hide(value, name)


def may_name_secret(name: object) -> bool:
    """Return whether any value would be hidden because of this name."""
    return isinstance(name, str) and _kind(name) is not None


def _as_word(text: str) -> str:
    """Return a pattern for a text that is no part of a longer word."""
    return rf"(?<!\w){re.escape(text)}(?!\w)"


def _may_be_password(text: str) -> bool:
    """Whether the text of a variable may be a password. Words are none if the notebook's code has them anyway."""
    if len(text) < _SHORTEST_PASSWORD or is_path(text) or _NUMBERS.fullmatch(text):
        return False
    return not is_in_code(text) or not (" " in text or _is_plain_language(text) or _PLAIN_NAME.fullmatch(text))


def _in_settings(settings: Any, path: str, depth: int) -> Iterator[tuple[str, str]]:
    """Yield the secrets in a small dict or list, with paths such as `config.api_key` and `api_keys.0`."""
    is_dict = type(settings) is dict
    if len(settings) > MOST_SETTINGS or not (is_dict or _kind(path)):
        return
    for key, value in settings.copy().items() if is_dict else enumerate(settings):
        name = key if is_dict else path
        if type(name) is not str:
            continue
        if type(value) is str:
            # Lists named `keys` and `tokens` are mostly data.
            is_named = _kind(name) in _ALWAYS_SECRET or (_kind(name) in ("pwd", "token") and _looks_random(value))
            if is_named and _is_secret(name, value) and _is_distinctive(value):
                yield value, f"{path}.{key}"
        elif depth > 1 and type(value) in (dict, list, tuple):
            yield from _in_settings(value, f"{path}.{key}", depth - 1)


@lru_cache(maxsize=2048)
def _kind(name: str) -> str | None:
    """Classify a name by its last words. `password_file` and `tokenizer` name no secrets."""
    words = _words_of(name)
    if words.startswith(("n_", "num_", "has_", "is_", "use_")):
        return None
    return next((kind for kind, pattern in _NAMES.items() if pattern.search(words)), None)


def _words_of(name: str) -> str:
    return "_".join(_WORDS.findall(name[-80:])).lower()


def _is_secret(name: str, text: str) -> bool:
    kind = _kind(name)
    if kind is None or text in ("", "None", "True", "False") or _MEASURED.fullmatch(text):
        return False
    if kind == "key":
        return _looks_random(text) and not _FILE.fullmatch(text)  # The files of a bucket have keys.
    if kind == "pwd":  # A password, or the working folder.
        return _looks_random(text) or not _ORDINARY.fullmatch(text)
    if kind == "token":
        return not _is_plain_language(text)
    if kind == "credential":  # "M.D." and "Required", but not "swordfish".
        return not (_TAG.fullmatch(text) or (text[0].isupper() and _is_plain_language(text)))
    return not (name == "secret" and _TAG.fullmatch(text))  # {"secret": "NOUN"}


def _is_plain_language(text: str) -> bool:
    """Whether a text is language even without a column of words around it."""
    return _is_language(text) and not _may_be_passphrase(text)


def _may_be_passphrase(text: str) -> bool:
    """Whether a text strings words together, as `amber-walrus-piano` does. `state-of-the-art` links its words."""
    if len(text) < 16 or " " in text or _ORDINARY.fullmatch(text) or _TERM.fullmatch(text):
        return False
    words = _WORDS.findall(text)
    if any(len(word) > 20 for word in words):  # Words without separators.
        return True
    return len(words) >= 3 and not any(map(_LINKING_WORD.fullmatch, words))


def _is_language(text: str) -> bool:
    """Whether a text consists of words and terms, as a token of a tokenizer does."""
    if _TERM.fullmatch(text):
        return True
    if _looks_random(text) or _LOGIN.fullmatch(text):
        return False
    return bool(_ORDINARY.fullmatch(text)) or all(map(_is_word, text.split()))


def _is_word(text: str) -> bool:
    """Whether a text without spaces is a word or a compound, such as `iPhone`, `U.S.A.` or `state-of-the-art`."""
    if _ORDINARY.fullmatch(text) or _TERM.fullmatch(text):
        return True
    if any(map(str.isdigit, text)) or _PLACEHOLDER.search(text) or _CONSONANTS.search(text):
        return False
    letters = "".join(filter(str.isalpha, text)).lower()
    parts = _WORDS.findall(text)
    if len(letters) <= 10:
        return len(parts) <= 3
    # Random letters have fewer vowels, and change their case more often.
    vowels = sum(letter in "aeiouy" for letter in letters)
    return 3 * max(len(parts), 1) <= len(letters) <= min(3 * vowels, 30)


def _may_be_word(text: str) -> bool:
    """A weaker test than `_is_language`, for a text among words."""
    is_brief = len(text) < 16 and not _looks_random(text)
    is_long_word = text.isalpha() and text[1:].islower() and not _CONSONANTS.search(text)
    return is_brief or is_long_word or _is_language(text)


def _data_among(texts: Collection[str], name: str, *, are_results: bool) -> Collection[str]:
    """Return the texts of a column that its name could make secrets, but that its other texts show to be data."""
    kind = _kind(name)
    if len(texts) < 2:
        return ()
    are_words = kind in ("token", "credential") and 2 * sum(map(_is_language, texts)) > len(texts)
    if are_words and 2 * sum(map(_may_be_passphrase, texts)) < len(texts):
        return set(filter(_may_be_word, texts))
    names_id = are_results and kind in ("key", "credential") and _ID.search(_words_of(name))
    return texts if names_id and all(map(_DIGEST.fullmatch, texts)) else ()


def are_word_counts(values: Sequence[Any], keys: Sequence[Any]) -> bool:
    """Whether a dict counts words, of which one can be "password". Settings also have texts."""
    if len(values) < 3 or not all(type(each) in (int, str) and str(each).isdecimal() for each in values):
        return False
    return all(key.isalpha() and key.islower() for key in filter(may_name_secret, keys))


def _looks_random(text: str) -> bool:
    return any(_MIXED.search(run) for run in _RUN.findall(_TIME_STAMP.sub("", text)))


def _is_distinctive(text: str) -> bool:
    """Whether a secret can be recognized in other texts. The password `postgres` is also the name of a database."""
    return len(text) >= _SHORTEST and not _ORDINARY.fullmatch(text)


@lru_cache(maxsize=1024)
def _in_environment(name: str, text: str) -> tuple[str, ...]:
    """Return the secrets in an environment variable, which can be a list. A random word counts under any name."""
    parts = [part for part in re.split(r"[,;\s]+", text) if _is_distinctive(part)]
    if _kind(name) is None or name == "PWD":
        return tuple(part for part in parts if re.fullmatch(r"[\w-]{20,}", part) and _looks_random(part))
    return tuple(part for part in parts if _kind(name) != "key" or not re.fullmatch("[a-z_]+", part))
