"""The cookies of a service count in cache keys only if they may be a login, and a warning then says so in time."""

import warnings
from functools import partial

import httpx2
import pytest
import requests

from mpreg_lab import LocalCluster, parallel_map
from mpreg_lab.values.comparing import http_clients
from mpreg_lab.values.comparing.cookies import jars_in_keys
from mpreg_lab.values.comparing.fingerprint import fingerprint
from tests.support.paid_service import PaidService

KEY = {"Authorization": "Bearer made-up"}
TEXTS = ["a", "b", "c"]


@pytest.fixture
def service():
    with PaidService() as started:
        yield started


@pytest.fixture
def cluster():
    with LocalCluster(1) as started:
        yield started


def of_httpx(headers=None, **settings):
    return httpx2.Client(headers=headers, trust_env=False, **settings)


def of_requests(headers=None, **settings):
    session = requests.Session()
    session.headers.update(headers or {})
    vars(session).update(settings, trust_env=False)
    return session


class OfService:
    """Like the client of a vendor, which adds its key to each request."""

    def __init__(self, api_key):
        self.api_key = api_key
        self._client = of_httpx()

    def get(self, url):
        return self._client.get(url, headers={"x-api-key": self.api_key})

    def close(self):
        self._client.close()


def get(client, url, text):
    return client.get(f"{url}/{text}").text


def bill(cluster, service, client, *, has_trial=True, is_bound=False):
    """Return the texts that a cached loop has paid for."""
    names = {"__name__": "__main__", "client": client, "url": service.url}
    ask = partial(get, client, service.url) if is_bound else eval("lambda t: client.get(f'{url}/{t}').text", names)
    try:
        if has_trial:
            ask("trial")
        service.billed.clear()
        loop = cluster.options(threads=True, n_jobs=2, cache=True, share_values=is_bound)
        assert list(loop.map(ask, TEXTS)) == ["A", "B", "C"]
    finally:
        client.close()
    return sorted(service.billed)


@pytest.mark.parametrize("is_bound", [False, True])
def test_a_client_with_credentials_pays_once_whatever_cookies_it_has_received(cluster, service, is_bound):
    for make in (
        partial(of_httpx, KEY),
        partial(of_httpx, {"X-Api-Key": "made-up"}),
        partial(of_httpx, auth=("name", "made-up")),
        partial(of_requests, KEY),
        partial(of_requests, auth=("name", "made-up")),
        partial(OfService, "made-up"),
    ):
        bills = [bill(cluster, service, make(), has_trial=trial, is_bound=is_bound) for trial in (True, True, False)]

        assert bills == [TEXTS, [], []], make


@pytest.mark.parametrize("make", [of_httpx, of_requests])
def test_other_credentials_and_cookies_of_the_user_count(cluster, service, make):
    bill(cluster, service, make(KEY))

    assert bill(cluster, service, make({"Authorization": "Bearer other"})) == TEXTS
    for domain in ({}, {"domain": "127.0.0.1"}):
        client = make(KEY)
        client.cookies.set("language", "de", **domain)
        assert bill(cluster, service, client) == TEXTS


@pytest.mark.parametrize("make", [of_httpx, of_requests, partial(of_httpx, {"X-CSRF-Token": "made-up"})])
def test_without_credentials_a_warning_names_the_cookies_before_the_first_request(cluster, service, make):
    with pytest.warns(RuntimeWarning, match="'visitor'"):
        bill(cluster, service, make())

    with pytest.raises(RuntimeWarning, match=r"'client' has .*'visitor'.*cookies\.clear\(\)"):
        bill(cluster, service, make())
    assert service.billed == []
    with warnings.catch_warnings(action="ignore"):
        assert bill(cluster, service, make()) == TEXTS


def test_cookies_that_the_loop_itself_has_received_cause_no_warning(cluster, service):
    with of_requests() as client:
        ask = eval(
            "lambda text: client.get(f'{url}/{text}').text",
            {"__name__": "__main__", "client": client, "url": service.url},
        )

        for _ in range(2):
            parallel_map(ask, TEXTS, threads=True, n_jobs=1, cache=True)
        assert service.billed == TEXTS

        ask("trial")
        with pytest.warns(RuntimeWarning, match="'visitor'"):
            parallel_map(ask, TEXTS, threads=True, n_jobs=1, cache=True)


@pytest.mark.parametrize("make", [of_httpx, of_requests])
def test_a_client_without_cookies_of_servers_has_the_key_of_release_0_5(make):
    with make(KEY) as client:
        client.cookies.set("language", "de")
        with http_clients.counting_all_cookies():
            earlier = fingerprint(client).digest

        assert fingerprint(client).digest == earlier


def test_the_search_for_cookies_does_not_change_the_key_of_a_function():
    function = partial(get, {}, "url")
    before = fingerprint(function).digest

    assert jars_in_keys({"the function": function}) == []
    assert fingerprint(function).digest == before


def test_results_that_release_0_5_has_cached_with_cookies_stay_hits(cluster, monkeypatch):
    with PaidService(cookie="always") as service:
        with monkeypatch.context() as earlier:
            earlier.setattr(http_clients, "_without_cookies", lambda _, state: state)
            assert bill(cluster, service, of_httpx(KEY)) == TEXTS

        assert bill(cluster, service, of_httpx(KEY)) == []
