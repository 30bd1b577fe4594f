"""The objects through which a notebook shows something. They lead to the kernel, and so to all of its variables."""

from __future__ import annotations

from weakref import WeakKeyDictionary

from .libraries import module_of

WITHOUT_SHELL = (
    "A shell command such as !ls, or a magic such as %time, needs the process of the notebook. Use subprocess.run() or "
    "time.perf_counter() instead, or use threads: threads=True for a loop, or %mpreg start 2 before a workflow"
)
_OF_THE_KERNEL = frozenset(("ipykernel.OutStream", "ipykernel.Kernel", "IPython.InteractiveShell"))
_SHOWN = frozenset(("tqdm.tqdm", "ipywidgets.Widget"))
_bases: WeakKeyDictionary[type, frozenset[str]] = WeakKeyDictionary()


def is_shell(kind: type) -> bool:
    """Whether a class is that of IPython's shell."""
    return "IPython.InteractiveShell" in _bases_of(kind)


def is_of_kernel(kind: type) -> bool:
    """Whether a class is that of the kernel, its shell or its streams."""
    return not _OF_THE_KERNEL.isdisjoint(_bases_of(kind))


def is_of_frontend(kind: type) -> bool:
    """Whether it is one of these, or that of a progress bar or a widget."""
    return bool(_bases_of(kind))


def _bases_of(kind: type) -> frozenset[str]:
    found = _bases.get(kind)
    if found is None:
        names = {f"{module_of(base).partition('.')[0]}.{base.__name__}" for base in kind.__mro__}
        found = _bases[kind] = (_OF_THE_KERNEL | _SHOWN) & names
    return found
