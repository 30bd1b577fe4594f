"""sentence-transformers. A new model has its outer modules in training mode, which the first `encode` ends.

They also note what they have worked out, such as the length of each prompt.
"""

from __future__ import annotations

import inspect
import sys
from dataclasses import replace
from types import FunctionType
from typing import Any

from mpreg_lab.values.copies.class_rules import Outline, Rules, adapter, package_of
from mpreg_lab.values.inspection.bytecode import mentions

_MEMOS = ("_prompt_length_mapping", "_method_signature_cache", "_chat_template_suffix_cache")


def rules_for(kind: type) -> Rules | None:
    """Return the rules for the modules that work alike in both modes. The mode of a layer inside them still counts."""
    torch = sys.modules.get("torch")
    if torch is None or not issubclass(kind, torch.nn.Module) or _reads_mode(kind):
        return None
    of_modules: Rules = adapter("torch").rules_for(kind)
    return replace(of_modules, as_unused=_unused, outline=_outline)


def _reads_mode(kind: type) -> bool:
    bases = [base for base in kind.__mro__ if base is not sys.modules["torch"].nn.Module]
    members = [member for base in bases for member in vars(base).copy().values()]
    functions = [inspect.unwrap(member) for member in members if type(member) is FunctionType]
    reads = any("training" in mentions(each.__code__).names for each in functions if type(each) is FunctionType)
    return reads or package_of(kind) != "sentence_transformers"


def _unused(state: dict[str, Any]) -> dict[str, Any]:
    as_new: dict[str, Any] = {name: {} for name in _MEMOS if state.get(name)}
    if state.get("training") is False:
        as_new["training"] = True
    return state | as_new if as_new else state


def _outline(module: Any) -> Outline:
    return Outline.of_attributes(module, without=("training", *_MEMOS))
