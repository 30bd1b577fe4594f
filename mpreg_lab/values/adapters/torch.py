"""PyTorch. The pickle of a tensor has its whole storage and the address of that, but lacks its gradient."""

from __future__ import annotations

import ctypes
import re
import sys
from collections.abc import Callable, Collection, Mapping
from functools import cache, lru_cache, partial
from types import CodeType
from typing import Any, NamedTuple

from mpreg_lab.support.private_names import uses_private
from mpreg_lab.types import SCALARS
from mpreg_lab.values.copies.class_rules import Outline, Rules
from mpreg_lab.values.copies.copying import Memo, copy_item, copy_object, share
from mpreg_lab.values.copies.reducers import CopyWarning
from mpreg_lab.values.copies.step_warnings import warn_of_step
from mpreg_lab.values.inspection.bytecode import chains_in, with_inner
from mpreg_lab.values.inspection.libraries import imported
from mpreg_lab.values.mappings import is_private_view
from mpreg_lab.workflow.steps.notices import NoticeKind

_MAPPED_BYTES = 64 << 10
"""A smaller tensor is quick to copy, and then keeps no file open."""
_ALIGNMENT = 64
"""That of PyTorch's own memory. With another, its kernels can add numbers in another order."""
_IN_PLACE = re.compile(r"[a-z][a-z_]*[a-z]_")


def rules_for(kind: type) -> Rules | None:
    """Return the rules for tensors. Models and optimizers consist of these and of ordinary objects."""
    torch = sys.modules["torch"]
    if kind in (torch.dtype, torch.device, torch.layout):
        return Rules(copy=share, is_reliable=True)
    if issubclass(kind, torch.Generator):
        return Rules(generator_state=lambda generator: generator.get_state().tolist())
    if issubclass(kind, torch.nn.Module):
        return Rules(
            size=_size_of_model,
            modifications=lambda model: [*map(_modifications, (*model.parameters(), *model.buffers()))],
            hides_modifications=_hides_modifications,
        )
    if not issubclass(kind, torch.Tensor):
        return None
    return Rules(
        reduce=_reduce,
        copy=_copy,
        contents=_contents,
        size=lambda tensor, _: _size_bytes(tensor) if tensor.layout is torch.strided else None,
        is_flat=_is_bare,
        has_no_code=_has_no_code,
        is_container=True,
        is_reliable=kind in (torch.Tensor, torch.nn.Parameter),
        modifications=_modifications,
        hides_modifications=_hides_modifications,
        outline=_outline,
        is_mapped=_can_be_mapped,
    )


def _size_of_model(model: Any, of_items: Callable[[Collection[Any]], int]) -> int:
    """Count all weights. They lie deeper than the estimate of an ordinary object looks."""
    weights = [each for each in (*model.parameters(), *model.buffers()) if not _is_uninitialized(each)]
    attributes = [vars(module).copy() for module in model.modules()]
    others = [value for each in attributes for name, value in each.items() if name[0] != "_"]
    others = [value for value in others if type(value) not in SCALARS]
    return sum([_size_bytes(each) for each in weights if _is_dense(each) and not each.is_meta]) + of_items(others)


@uses_private("torch", "a change of a large tensor in a step can go unnoticed", otherwise=None)
def _modifications(tensor: Any) -> object:
    """Return how often a tensor and its gradient were modified in place."""
    if not _is_uninitialized(tensor) and not tensor.is_inference():
        gradient = _gradient(tensor)
        return tensor._version, None if gradient is None else _modifications(gradient)
    return None


@lru_cache(4096)
def _hides_modifications(code: CodeType) -> bool:
    """Whether some code may change a tensor and leave its version, as `p.data -= step` and `p.data.mul_(2)` do."""
    for inner in with_inner(code):
        has_method_in_place = any(map(_IN_PLACE.fullmatch, inner.co_names))
        for chain in chains_in(inner).values():
            names = [each.argval for each in chain if each.opname.startswith(("LOAD_", "STORE_"))]
            is_written = any(each.opname in ("STORE_ATTR", "STORE_SUBSCR", "STORE_SLICE") for each in chain)
            if "data" in names[1:] and names[:2] != ["self", "data"] and (is_written or has_method_in_place):
                return True
            if "numpy" in names[1:] and is_written:
                return True
    return False


def _is_uninitialized(tensor: Any) -> bool:
    return type(tensor).__name__.startswith("Uninitialized")


def _is_ordinary(tensor: Any) -> bool:
    """Whether a tensor is a plain array of numbers in the memory of this process."""
    torch = sys.modules["torch"]
    is_plain = type(tensor) in (torch.Tensor, torch.nn.Parameter) and "numpy" in sys.modules
    return is_plain and _is_dense(tensor) and bool(tensor.is_cpu)


def _is_dense(tensor: Any) -> bool:
    return tensor.layout is sys.modules["torch"].strided and not (tensor.is_quantized or tensor.is_nested)


def _size_bytes(tensor: Any) -> int:
    return int(tensor.numel() * tensor.element_size())  # `nbytes` exists since PyTorch 2.1.


def _is_bare(tensor: Any) -> bool:
    return _is_ordinary(tensor) and not vars(tensor)


def _has_no_code(tensor: Any) -> bool:
    return _is_ordinary(tensor) and SCALARS.issuperset(map(type, vars(tensor).copy().values()))


def _gradient(tensor: Any) -> Any:
    return tensor.grad if tensor.is_leaf or tensor.retains_grad else None


@uses_private("torch", "the warning about lost gradients can be missing", otherwise=False)
def _is_cut(tensor: Any) -> bool:
    """Whether gradients would flow from a tensor to others in plain Python."""
    return not tensor.is_leaf or _warn_of_cut in (tensor._backward_hooks or {}).values()


def _bytes_of(tensor: Any) -> Any:
    """Return the items of a dense tensor as an array of bytes. NumPy lacks some of its dtypes."""
    items = tensor.detach().cpu().resolve_conj().resolve_neg().contiguous()
    numpy = sys.modules["numpy"]
    return numpy.asarray(_Memory(items)) if items.numel() else numpy.empty(0, "u1")


class _Memory:
    """Shows NumPy the bytes of a contiguous tensor, and keeps it alive.

    After `tensor.numpy()`, the storage could never be resized. `from_dlpack` is read-only before NumPy 2.2.5.
    """

    def __init__(self, tensor: Any) -> None:
        self._tensor = tensor
        is_read_only = False
        self.__array_interface__ = {
            "version": 3,
            "typestr": "|u1",
            "shape": (_size_bytes(tensor),),
            "data": (tensor.data_ptr(), is_read_only),
        }


# --- sending and copying ------------------------------------------------------------------------------------------


def _reduce(tensor: Any) -> Any:
    state = _gradient(tensor), _is_cut(tensor)
    if not _is_ordinary(tensor):
        return _reduce_other(tensor, state)
    order = sorted(range(tensor.ndim), key=lambda axis: -tensor.stride(axis)) if 0 not in tensor.stride() else None
    order = list(range(tensor.ndim)) if order is None or tensor.is_contiguous() else order
    items = tensor.detach().permute(order)
    args = type(tensor), _bytes_of(items), tensor.dtype, tuple(items.shape), order, tensor.requires_grad
    make = mapped_tensor if _can_be_mapped(tensor) else new_tensor
    return make, args, (*state, vars(tensor)), None, None, set_tensor_state


def _can_be_mapped(tensor: Any) -> bool:
    """Whether a copy can do without a storage of its own. Then it cannot grow, which weights never do."""
    if not _is_ordinary(tensor) or _size_bytes(tensor) < _MAPPED_BYTES:
        return False
    return type(tensor) is sys.modules["torch"].nn.Parameter or not tensor.untyped_storage().resizable()


def _reduce_other(tensor: Any, state: tuple[Any, bool]) -> Any:
    """Leave sparse tensors, those on other devices and subclasses to PyTorch, but add the gradient."""
    has_storage = _is_dense(tensor) and type(tensor) is sys.modules["torch"].Tensor and not tensor.is_meta
    if has_storage and tensor.untyped_storage().nbytes() > _size_bytes(tensor):
        view, tensor = tensor, tensor.detach().clone().requires_grad_(tensor.requires_grad)
        vars(tensor).update(vars(view))
    reduced = tensor.__reduce_ex__(5)
    return (*reduced, (*state, {}), None, None, set_tensor_state) if len(reduced) == 2 else reduced


def new_tensor(kind: type, content: Any, dtype: Any, shape: Any, order: list[int], requires_grad: bool) -> Any:
    """Create a tensor with a storage of its own. `order`: its axes as they are in memory."""
    torch = sys.modules["torch"]
    with torch.inference_mode(False):
        items = torch.empty(shape, dtype=dtype, device="cpu")
        _bytes_of(items)[:] = content
        return _as(kind, _in_order(items, order), requires_grad)


def mapped_tensor(kind: type, content: Any, dtype: Any, shape: Any, order: list[int], requires_grad: bool) -> Any:
    """Like `new_tensor`, but use content that is mapped copy-on-write. All processes then share its memory."""
    torch = sys.modules["torch"]
    if not is_private_view(content) or not content.flags.writeable or content.ctypes.data % _ALIGNMENT:
        return new_tensor(kind, content, dtype, shape, order, requires_grad)
    with torch.inference_mode(False):
        storage = torch.frombuffer(content, dtype=torch.uint8).untyped_storage()
        items = torch.empty(0, dtype=dtype, device="cpu").set_(storage, 0, shape)
        return _as(kind, _in_order(items, order), requires_grad)


def _in_order(items: Any, order: list[int]) -> Any:
    axes = sorted(range(len(order)), key=order.__getitem__)
    return items if order == sorted(order) else items.permute(axes).detach()


def _as(kind: Any, items: Any, requires_grad: bool) -> Any:
    return items.requires_grad_(requires_grad) if kind is type(items) else kind(items, requires_grad)


def set_tensor_state(tensor: Any, state: tuple[Any, bool, Mapping[str, Any]]) -> None:
    """Restore the gradient and the attributes of a tensor."""
    gradient, is_cut, attributes = state
    if gradient is not None:
        tensor.grad = gradient
    if is_cut and tensor.requires_grad:
        tensor.register_hook(_warn_of_cut)
    vars(tensor).update(attributes)


def _warn_of_cut(_: Any) -> None:
    warn_of_step(
        NoticeKind.INCOMPLETE_COPY,
        ("Tensor", "grad_fn"),
        "backward() has reached a copy of a tensor that was an argument or a result of a step. Gradients do not flow "
        "on to the tensors that it was computed from. Call backward() in the step that computes it, or use detach()",
        CopyWarning,
    )


_warn_of_cut.__torch_unserializable__ = True  # type: ignore[attr-defined]  # `torch.save` leaves it out silently


def _copy(tensor: Any, memo: Memo) -> Any:
    if not _is_ordinary(tensor):
        return copy_object(tensor, memo)
    with sys.modules["torch"].inference_mode(False):
        made = memo[id(tensor)] = _as(type(tensor), tensor.detach().clone(), tensor.requires_grad)
    attributes = {name: copy_item(memo, item) for name, item in vars(tensor).copy().items()}
    set_tensor_state(made, (copy_item(memo, _gradient(tensor)), _is_cut(tensor), attributes))
    return made


# --- comparing ----------------------------------------------------------------------------------------------------


def _contents(tensor: Any) -> tuple[Any, ...] | None:
    torch = sys.modules["torch"]
    if (
        tensor.is_nested
        or "numpy" not in sys.modules
        or type(tensor).__torch_dispatch__ != torch.Tensor.__torch_dispatch__
    ):
        return None
    parts: tuple[Any, ...]
    if tensor.is_meta:
        parts = ()
    elif tensor.is_quantized:
        parts = tensor.int_repr(), tensor.dequantize()
    elif _is_dense(tensor):
        parts = (_bytes_of(tensor),)
    else:
        items = tensor.detach().to_sparse_coo().coalesce()
        parts = items.indices(), items.values()
    described = f"{tensor.dtype} {tensor.layout} {tensor.device} {tuple(tensor.shape)} {tensor.requires_grad}"
    return described, _gradient(tensor), vars(tensor), *parts


def _outline(tensor: Any) -> Outline | None:
    if not _is_ordinary(tensor):
        return None
    storage = tensor.untyped_storage()
    address = storage.data_ptr()
    memory = range(address, address + storage.nbytes())
    layout = tensor.dtype, tensor.shape, tensor.stride(), tensor.storage_offset(), tensor.is_conj(), tensor.is_neg()
    state = type(tensor), memory, layout, tensor.requires_grad
    hooks = [getattr(tensor, name, None) for name in ("_backward_hooks", "_post_accumulate_grad_hooks")]
    read = partial(_bytes_of_small, storage) if len(memory) < _MAPPED_BYTES else partial(_bytes_of, tensor)
    return Outline(state, (_gradient(tensor), vars(tensor), *hooks), memory, read)


def _bytes_of_small(storage: Any) -> bytes:
    """Copying a bias takes a tenth of the time for a view of it."""
    return ctypes.string_at(storage.data_ptr(), storage.nbytes())


# --- settings -----------------------------------------------------------------------------------------------------


def settings() -> dict[str, Any]:
    """Return the settings of the current thread that differ from their defaults."""
    if (torch := imported("torch")) is None:
        return {}
    found: dict[str, Any] = {} if torch.is_grad_enabled() else {"grad": False}
    if (dtype := torch.get_default_dtype()) is not torch.float32:
        found["dtype"] = str(dtype).removeprefix("torch.")
    for autocast in _autocasts(torch):
        if autocast.is_enabled():
            found[autocast.key] = str(autocast.get_dtype()).removeprefix("torch.")
    return found


def setter_of(wanted: Mapping[str, Any], *, owns_process: bool) -> Callable[[], object]:
    """Return a function that applies the result of `settings` to the current thread."""
    return partial(use_settings, wanted, owns_process=owns_process)


def use_settings(wanted: Mapping[str, Any], *, owns_process: bool) -> None:
    """Apply the result of `settings` to the current thread. The default dtype is the same for all threads."""
    if (torch := imported("torch")) is None:
        return
    if torch.is_grad_enabled() != wanted.get("grad", True):
        torch.set_grad_enabled(wanted.get("grad", True))
    dtypes = {"float16": torch.float16, "bfloat16": torch.bfloat16, "float64": torch.float64}
    if owns_process and torch.get_default_dtype() is not (dtype := dtypes.get(wanted.get("dtype", ""), torch.float32)):
        torch.set_default_dtype(dtype)
    for autocast in _autocasts(torch):
        if autocast.key in wanted or autocast.is_enabled():
            autocast.set_enabled(autocast.key in wanted)
            autocast.set_dtype(dtypes.get(wanted.get(autocast.key, autocast.default), torch.float32))
            torch.clear_autocast_cache()  # It has copies of weights, which may have changed since an earlier step.


class _Autocast(NamedTuple):
    """The functions for `torch.autocast` on one device, with its key in the settings and its default dtype."""

    key: str
    default: str
    is_enabled: Callable[[], bool]
    get_dtype: Callable[[], Any]
    set_enabled: Callable[[bool], None]
    set_dtype: Callable[[Any], None]


@cache
def _autocasts(torch: Any) -> list[_Autocast]:
    """Return the devices with `torch.autocast`."""
    if not hasattr(torch.amp, "is_autocast_available"):  # Before PyTorch 2.4, each device has functions of its own.
        cpu = torch.is_autocast_cpu_enabled, torch.get_autocast_cpu_dtype
        gpu = torch.is_autocast_enabled, torch.get_autocast_gpu_dtype
        return [
            _Autocast("autocast cpu", "bfloat16", *cpu, torch.set_autocast_cpu_enabled, torch.set_autocast_cpu_dtype),
            _Autocast("autocast cuda", "float16", *gpu, torch.set_autocast_enabled, torch.set_autocast_gpu_dtype),
        ]
    defaults = {"cpu": "bfloat16", "cuda": "float16", "mps": "float16", "xpu": "float16"}
    functions = (
        torch.is_autocast_enabled,
        torch.get_autocast_dtype,
        torch.set_autocast_enabled,
        torch.set_autocast_dtype,
    )
    return [
        _Autocast(f"autocast {device}", default, *[partial(function, device) for function in functions])
        for device, default in defaults.items()
        if torch.amp.is_autocast_available(device)
    ]


def seeded_devices(torch: Any) -> dict[str, Any]:
    """Return the modules for the kinds of device that `torch.manual_seed` seeds, as far as this machine has them."""
    of_plugin = getattr(torch._C, "_get_privateuse1_backend_name", str)()
    found = {}
    for name in ("cuda", "mps", "xpu", "mtia", of_plugin):
        devices: Any = vars(torch).get(name)
        if hasattr(devices, "manual_seed_all") or hasattr(devices, "manual_seed"):
            is_available = getattr(torch.backends.mps if name == "mps" else devices, "is_available", None)
            if is_available is None or is_available():
                found[name] = devices
    return found
