"""Lets nodes on threads cache their results with only what an earlier release has noted."""

from contextlib import contextmanager

import msgspec
import pytest

from mpreg_lab.node.cache.about import About

_TAGS = {
    "1.2.0": {"result 7": "result 1", "result 8": "result 2"},
    "1.3.0": {"result 7": "result 3", "result 8": "result 4"},
    "1.4.0": {"result 7": "result 5", "result 8": "result 6"},
}
_ONLY_EXISTENCE = {"appended": "file", "names": "folder"}


@contextmanager
def caching_as(release, noted=None):
    """`noted` has the only paths that the release has seen. None: all."""

    def encoded(about):
        fields = msgspec.to_builtins(about)
        fields["type"] = _TAGS[release][fields["type"]]
        fields["files"] = [as_released(*each) for each in fields["files"] if noted is None or each[0] in noted]
        return msgspec.json.encode(fields)

    def as_released(path, aspect, value, stamp, names, is_output):
        if release != "1.4.0" and is_output and aspect in _ONLY_EXISTENCE:
            return path, "kind", _ONLY_EXISTENCE[aspect], None, (), True
        return path, aspect, value, stamp, names, is_output

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(About, "encoded", encoded)
        yield
