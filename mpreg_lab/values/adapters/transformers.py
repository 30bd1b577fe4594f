"""transformers. Pipelines count their calls, and tokenizers keep the truncation and padding of their last call.

Neither affects a later call, which sets both again. So using such an object does not change it.
"""

from __future__ import annotations

from typing import Any

from mpreg_lab.values.copies.class_rules import Outline, Rules, package_of

_BACKEND = "_tokenizer"
_PROBES = 64


def rules_for(kind: type) -> Rules | None:
    """Return the rules for pipelines and tokenizers. Models are modules of PyTorch."""
    names = {base.__name__ for base in kind.__mro__ if package_of(base) == "transformers"}
    if "Pipeline" in names:
        return Rules(as_unused=_unused_pipeline, outline=_outline_of_pipeline)
    if "PreTrainedTokenizerBase" in names:
        return Rules(as_unused=_unused_tokenizer, outline=_outline_of_tokenizer)
    return None


def _unused_pipeline(state: dict[str, Any]) -> dict[str, Any]:
    return state | {"call_count": 0} if state.get("call_count") else state


def _outline_of_pipeline(pipeline: Any) -> Outline:
    return Outline.of_attributes(pipeline, without=("call_count",))


def _unused_tokenizer(state: dict[str, Any]) -> dict[str, Any]:
    if state.get("deprecation_warnings"):  # It notes what has been said, such as that a text is too long.
        state = state | {"deprecation_warnings": {}}
    backend = _backend_in(state)
    if backend is not None and (backend.truncation or backend.padding):
        unused = type(backend).from_str(backend.to_str())
        unused.no_truncation()
        unused.no_padding()
        state = state | {_BACKEND: unused}
    return state


def _backend_in(state: dict[str, Any]) -> Any:
    """Return the native part of a tokenizer. None: it is written in Python."""
    backend = state.get(_BACKEND)
    return backend if package_of(type(backend)) == "tokenizers" and type(backend).__name__ == "Tokenizer" else None


def _outline_of_tokenizer(tokenizer: Any) -> Outline:
    backend = _backend_in(vars(tokenizer))
    if backend is None:
        return Outline.of_attributes(tokenizer, without=("deprecation_warnings",))
    outline = Outline.of_attributes(tokenizer, without=("deprecation_warnings", _BACKEND))
    return outline._replace(state=(outline.state, backend, _state_of_backend(backend)))


def _state_of_backend(backend: Any) -> object:
    """Describe a native tokenizer. Reading all of its vocabulary would take as long as a call of a small model.

    Tokens are added beside the vocabulary, which can only be replaced as a whole. Its size and some tokens show that.
    """
    stages = backend.normalizer, backend.pre_tokenizer, backend.post_processor, backend.decoder
    model = backend.model
    size = backend.get_vocab_size(False)
    options = [value for name in dir(model) if name[0] != "_" and not callable(value := getattr(model, name))]
    return (
        [None if stage is None else stage.__getstate__() for stage in stages],
        {number: token.__getstate__() for number, token in backend.get_added_tokens_decoder().items()},
        type(model),
        options,
        size,
        [model.id_to_token(number) for number in range(size - 1, -1, -max(1, size // _PROBES))],
    )
