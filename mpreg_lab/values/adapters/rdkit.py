"""RDKit. The pickle of a molecule leaves out its name and its other properties, and rounds its coordinates."""

from __future__ import annotations

import sys
from typing import Any

from mpreg_lab.values.copies.class_rules import Rules


def rules_for(kind: type) -> Rules | None:
    """Return the rules for molecules."""
    module = sys.modules.get("rdkit.Chem.rdchem")
    if module is None or kind not in (module.Mol, module.RWMol):
        return None
    return Rules(reduce=_reduce, contents=_contents, lasting=_lasting, is_container=True)


def _binary(molecule: Any, *, with_computed: bool) -> bytes:
    options = sys.modules["rdkit.Chem.rdchem"].PropertyPickleOptions
    flags = options.AllProps | options.CoordsAsDouble
    if not with_computed:
        flags &= ~options.ComputedProps
    return bytes(molecule.ToBinary(flags))


def _reduce(molecule: Any) -> tuple[Any, ...]:
    return type(molecule), (_binary(molecule, with_computed=True),), *molecule.__reduce__()[2:]


def _contents(molecule: Any) -> tuple[Any, ...] | None:
    """A molecule without properties counts by its pickle, as in the keys of earlier releases."""
    parts = molecule, *molecule.GetAtoms(), *molecule.GetBonds()
    has_properties = any(len(part.GetPropNames(includePrivate=part is molecule)) for part in parts)
    return _lasting(molecule) if has_properties or molecule.GetNumConformers() else None


def _lasting(molecule: Any) -> tuple[Any, ...]:
    """Leave out the computed properties, in which descriptors cache their values."""
    return _binary(molecule, with_computed=False), vars(molecule)
