"""Formats that consist of several files. A program gets the path of one, and opens the others beside it."""

from __future__ import annotations

_RASTER = "+.aux.xml +.ovr +.msk .prj .wld"
_COMPANIONS = {
    # Maps
    ".shp": ".dbf .shx .prj .cpg",
    ".dbf": ".dbt .fpt .cpg",
    ".tab": ".dat .map .id",
    ".mif": ".mid",
    ".gml": ".xsd .gfs",
    ".gpkg": "+-wal",
    **dict.fromkeys((".tif", ".tiff"), f".tfw .tifw {_RASTER}"),
    ".jp2": f".j2w {_RASTER}",
    ".asc": _RASTER,
    **dict.fromkeys((".img", ".bil", ".bsq", ".bip", ".flt"), f".hdr +.hdr .ige {_RASTER}"),
    ".grd": ".gri",
    # Medicine and biology
    ".hdr": ".img .dat .raw .bil .bsq .bip",
    ".mhd": ".raw .zraw",
    ".nhdr": ".raw .raw.gz",
    ".par": ".rec",
    ".vhdr": ".eeg .vmrk",
    ".set": ".fdt",
    ".hea": ".dat",
    ".imzml": ".ibd",
    ".bed": ".bim .fam",
    ".pgen": ".pvar .psam",
    ".bam": "+.bai .bai +.csi",
    ".cram": "+.crai",
    **dict.fromkeys((".vcf.gz", ".bcf"), "+.tbi +.csi"),
    **dict.fromkeys((".fa", ".fasta"), "+.fai"),
    # Meshes and models
    ".obj": ".mtl",
    ".gltf": ".bin",
    **dict.fromkeys((".xdmf", ".xmf"), ".h5"),
    ".onnx": "+.data +_data",
    ".xml": ".bin",
}
"""The endings of the other files. Those with a plus follow the whole name, the others replace its ending."""
_ENDINGS = tuple(_COMPANIONS)


def companions_of(path: str) -> list[str]:
    """Return the files that can belong to a file, whether they exist or not."""
    if not (lower := path.lower()).endswith(_ENDINGS):
        return []
    ending = next(each for each in _ENDINGS if lower.endswith(each))
    stem, is_upper = path[: -len(ending)], path[-len(ending) :].isupper()
    others = _COMPANIONS[ending].split()
    return [path + each[1:] if each[0] == "+" else stem + (each.upper() if is_upper else each) for each in others]
