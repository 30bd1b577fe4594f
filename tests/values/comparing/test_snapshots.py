"""A snapshot notices every change of plain data, and saves reading data that has not changed."""

from types import SimpleNamespace

from mpreg_lab.values.comparing.fingerprint import fingerprint
from mpreg_lab.values.comparing.snapshots import Snapshots, addresses_of


def test_the_addresses_of_items_are_their_ids():
    items = (None, 1.5, [], "text")

    assert (list(addresses_of(items)), list(addresses_of(()))) == (list(map(id, items)), [])


def test_each_change_changes_the_digest():
    rows = [{"id": i, "tags": [i], "more": [], "deep": [[[[[{0.0}]]]]]} for i in range(200)]
    prices = {f"item {i}": 1 for i in range(200)}
    value = SimpleNamespace(rows=rows, prices=prices)
    changes = (
        *("prices['item 7'] = 1.0", "prices['item 7'] = True", "prices['item 0'] = prices.pop('item 0')"),
        *("prices['other'] = prices.pop('item 0')", "rows[7]['tags'].append(1)", "rows.reverse()"),
        *("rows[9]['more'].append(rows[9]['tags'].pop())", "rows[9]['else'] = rows[9].pop('deep')"),
        *("rows[3]['deep'][0][0][0][0][0].add(1)", "rows[4]['deep'][0][0][0][0][0] = {-0.0}"),
        *("rows[5]['more'].append(rows)", "rows[6]['more'].append(bytearray(1))", "rows[6]['more'][0][0] = 1"),
    )
    snapshots, digests = Snapshots(), []
    for change in ("", *changes):
        exec(change, {"rows": rows, "prices": prices})
        first, again = (fingerprint(value, snapshots := Snapshots(snapshots)).digest for _ in range(2))

        assert first == again == fingerprint(value, Snapshots()).digest, change
        digests.append(first)
    assert len(set(digests)) == len(digests)


def test_unchanged_data_is_read_once_and_forgotten_when_it_is_not_used():
    rows, read = [[i] for i in range(200)], []
    first = Snapshots()
    first.read(rows, read.append)
    second = Snapshots(first)
    second.read(list(rows), read.append)
    assert len(read) == 1

    Snapshots(Snapshots(second)).read(rows, read.append)
    assert len(read) == 2
