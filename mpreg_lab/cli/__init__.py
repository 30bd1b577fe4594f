"""The program `mpreg-lab`."""

from .commands import main
from .functions import load_offered
from .usage import UsageError

__all__ = ["UsageError", "load_offered", "main"]
