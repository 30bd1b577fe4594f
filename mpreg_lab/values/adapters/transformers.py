"""transformers. Pipelines count their calls, and tokenizers keep the truncation and padding of their last call.

Neither affects a later call, which sets both again. So using such an object does not change it. For code that uses the
native tokenizer itself, see `values/comparing/backend_settings.py`.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache, wraps
from typing import Any

from mpreg_lab.values.copies.class_rules import Outline, Rules, package_of

_BACKEND = "_tokenizer"
_KNOWN_METHODS = frozenset(
    (
        *("add_special_tokens", "add_tokens", "async_decode_batch", "async_encode", "async_encode_batch"),
        *("async_encode_batch_fast", "decode", "decode_batch", "enable_padding", "enable_truncation", "encode"),
        *("encode_batch", "encode_batch_fast", "from_buffer", "from_file", "from_pretrained", "from_str"),
        *("get_added_tokens_decoder", "get_trainer", "get_vocab", "get_vocab_size", "id_to_token", "no_padding"),
        *("no_truncation", "num_special_tokens_to_add", "post_process", "read_file", "save", "to_str", "token_to_id"),
        *("tokenize", "train", "train_from_iterator"),
    )
)
"""The methods of native tokenizers and their models. If a class has any other, its vocabulary is read each time."""

_last_replacement = object()


def rules_for(kind: type) -> Rules | None:
    """Return the rules for pipelines and tokenizers. Models are modules of PyTorch."""
    if "Pipeline" in _bases_of(kind):
        return Rules(as_unused=_unused_pipeline, outline=_outline_of_pipeline)
    if is_tokenizer(kind):
        return Rules(as_unused=_unused_tokenizer, outline=_outline_of_tokenizer)
    return None


def is_tokenizer(kind: type) -> bool:
    """Whether a class is that of a tokenizer."""
    return "PreTrainedTokenizerBase" in _bases_of(kind)


def settings_of_backend(tokenizer: Any) -> object:
    """Return the truncation and the padding of the native part of a tokenizer."""
    backend = _backend_in(vars(tokenizer))
    return None if backend is None else (backend.truncation, backend.padding)


def _bases_of(kind: type) -> set[str]:
    return {base.__name__ for base in kind.__mro__ if package_of(base) == "transformers"}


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
    """Describe a native tokenizer. Reading all of its vocabulary would take as long as a call of a small model."""
    stages = backend.normalizer, backend.pre_tokenizer, backend.post_processor, backend.decoder
    model = backend.model
    is_counted = _has_known_methods(model.__class__) and _count_replacements(backend.__class__)
    options = [value for name in dir(model) if name[0] != "_" and not callable(value := getattr(model, name))]
    return (
        [None if stage is None else stage.__getstate__() for stage in stages],
        {number: token.__getstate__() for number, token in backend.get_added_tokens_decoder().items()},
        type(model),
        options,
        backend.get_vocab_size(False),
        _last_replacement if is_counted else model.__getstate__(),
    )


@cache
def _has_known_methods(kind: type) -> bool:
    return _KNOWN_METHODS.issuperset(name for name in dir(kind) if name[0] != "_" and callable(getattr(kind, name)))


@cache
def _count_replacements(kind: Any) -> bool:
    """Let all ways to replace a vocabulary renew `_last_replacement`. Return False if that is not possible.

    Tokens are added beside the vocabulary, so nothing else changes it.
    """
    if not _has_known_methods(kind):
        return False
    try:
        model, set_state = kind.model, kind.__setstate__
        kind.model = property(model.__get__, _noting(model.__set__), doc=model.__doc__)
        kind.train = _noting(kind.train)
        kind.train_from_iterator = _noting(kind.train_from_iterator)
        replace_state = _noting(set_state)

        @wraps(set_state)
        def restore(backend: Any, state: Any) -> None:
            # Each copy begins as an empty tokenizer. The size shows that change.
            (replace_state if backend.get_vocab_size(False) else set_state)(backend, state)

        kind.__setstate__ = restore
    except AttributeError, TypeError:  # This version of the class is different, or immutable.
        return False
    return True


def _noting(replace: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(replace)
    def noting(*args: Any, **kwargs: Any) -> Any:
        global _last_replacement  # Tokenizers can share a vocabulary.
        try:
            return replace(*args, **kwargs)
        finally:
            _last_replacement = object()

    return noting
