"""Gives constants of the package other values, in this process and in the Python processes that it starts.

It imports nothing of the package or of the tests, so that it can be the `sitecustomize` of those processes.
"""

import json
import os
import sys
from contextlib import ExitStack, contextmanager
from importlib.machinery import PathFinder

VARIABLE = "TEST_THRESHOLDS"
_PACKAGE = "mpreg_lab."


class Override:
    """An import hook that sets the constants of a module when it has been executed.

    Constants that do not exist are ignored, because the oracle can test other versions of the package.
    """

    def __init__(self, values):
        self._by_module = {}
        self._originals = []
        for path, value in values.items():
            module, _, name = path.rpartition(".")
            self._by_module.setdefault(_PACKAGE + module, {})[name] = value

    def start(self):
        sys.meta_path.insert(0, self)
        for name in self._by_module.keys() & sys.modules.keys():
            self._change(sys.modules[name])

    def stop(self):
        sys.meta_path.remove(self)
        for module, name, original in self._originals:
            _assign(module, name, original)

    def find_spec(self, name, path, target=None):
        if name not in self._by_module:
            return None
        spec = PathFinder.find_spec(name, path)
        if spec is None:
            return None
        execute = spec.loader.exec_module

        def execute_and_change(module):
            execute(module)
            self._change(module)

        spec.loader.exec_module = execute_and_change
        return spec

    def _change(self, module):
        for name, value in self._by_module[module.__name__].items():
            if name in vars(module):
                self._originals.append((module, name, vars(module)[name]))
                _assign(module, name, value)


def _assign(module, name, value):
    """Set a constant, also in the modules that have imported it."""
    old = vars(module)[name]
    vars(module)[name] = value
    if name.startswith("_"):
        return
    for other_name, other in sys.modules.copy().items():
        if other_name.startswith(_PACKAGE) and vars(other).get(name) is old:
            vars(other)[name] = value


@contextmanager
def overridden(values):
    """Use other values within the block. Their keys are those of the table. No cluster may outlive the block."""
    override = Override(values)
    with ExitStack() as cleanup:
        override.start()
        cleanup.callback(override.stop)
        os.environ[VARIABLE] = json.dumps(values)
        cleanup.callback(os.environ.pop, VARIABLE)
        yield


if __name__ == "sitecustomize" and VARIABLE in os.environ:
    Override(json.loads(os.environ[VARIABLE])).start()
