"""Call a function as a cached step does, and return the files that it has used."""

import contextvars

import msgspec

from mpreg_lab.engine.tracking import FileWatch
from mpreg_lab.protocol.file_states import Observed
from mpreg_lab.values.comparing.parts import Parts


def observe(function, *args, declared=()):
    watch = FileWatch(Parts(for_cache=True).add("the function", function), args, {}, declared)
    variables = contextvars.copy_context()
    variables.run(watch.start)
    try:
        variables.run(function, *args)
    finally:
        watch.stop()
    return msgspec.msgpack.decode(msgspec.msgpack.encode(watch.result()), type=Observed)
