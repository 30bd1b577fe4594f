"""Load TLS certificates for nodes and clients, and explain certificate errors."""

from __future__ import annotations

import os
import ssl
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import lru_cache
from pathlib import Path
from tempfile import TemporaryDirectory

import msgspec
from msgspec.structs import force_setattr

from mpreg_lab.errors import ClusterSpecError
from mpreg_lab.support import files

CA_ARGUMENT = "tls=Tls(ca='ca.pem')"
"""Ends the error for an unknown authority."""


class Tls(msgspec.Struct, frozen=True):
    """TLS certificates in PEM files.

    Attributes:
        cert: The certificate of this side, followed by its chain. None for clients.
        key: The private key. None if it is in `cert`.
        ca: The certificates of the trusted authorities. None: those of the system.
    """

    cert: str | None = None
    key: str | None = None
    ca: str | None = None

    def __post_init__(self) -> None:
        for field in self.__struct_fields__:
            path = getattr(self, field)
            if path is not None and type(path) is not str:
                force_setattr(self, field, os.fspath(path))


TlsLike = Tls | ssl.SSLContext
"""Files, or an existing context."""


def server_context(tls: TlsLike) -> ssl.SSLContext:
    """Return the TLS context of a listener.

    Raises:
        ClusterSpecError: If there is no certificate, or it cannot be read.
    """
    if isinstance(tls, ssl.SSLContext):
        if tls.protocol == ssl.PROTOCOL_TLS_CLIENT:
            raise ClusterSpecError("this ssl.SSLContext is for clients. A node needs ssl.PROTOCOL_TLS_SERVER")
        return tls
    if tls.cert is None:
        raise ClusterSpecError(
            "a node that accepts connections needs a certificate: Tls(cert='node.pem', key='node.key')"
        )
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    try:
        with _for_openssl(tls.cert) as cert, _for_openssl(tls.key) as key:
            context.load_cert_chain(cert or "", key)
    except (OSError, ValueError) as exc:
        raise ClusterSpecError(f"cannot use the certificate {tls.cert!r} with the key {tls.key!r}: {exc}") from exc
    return context


def client_context(tls: TlsLike | None) -> ssl.SSLContext:
    """Return the TLS context of a client. If `tls` is a context for servers, the authorities of the system are trusted.

    Raises:
        ClusterSpecError: If the certificates of the authorities cannot be read.
    """
    if isinstance(tls, ssl.SSLContext) and tls.protocol != ssl.PROTOCOL_TLS_SERVER:
        return tls
    ca = tls.ca if isinstance(tls, Tls) else None
    try:
        system = ssl.get_default_verify_paths()
        sources = [files.user_path(ca)] if ca else [path for path in (system.cafile, system.capath) if path]
        return _trusting(ca, tuple(map(_version_of, sources)))
    except (OSError, ValueError) as exc:
        raise ClusterSpecError(f"cannot use the certificates of authorities in {ca!r}: {exc}") from exc


@lru_cache(maxsize=16)
def _trusting(ca: str | None, _versions: object) -> ssl.SSLContext:
    """Connections share a context until its files change. With the usual authorities, one takes 50 ms and 1 MB."""
    with _for_openssl(ca) as file:
        return ssl.create_default_context(cafile=file)


def _version_of(path: str | Path) -> tuple[int, ...]:
    with suppress(OSError):  # Loading the file reports it.
        found = Path(path).stat()
        return found.st_dev, found.st_ino, found.st_mtime_ns, found.st_size
    return ()


@contextmanager
def _for_openssl(path: str | None) -> Iterator[Path | None]:
    """Yield the path of a PEM file, or of a private copy without a byte order mark. OpenSSL only loads keys by path."""
    if not path:
        yield None
        return
    file = files.user_path(path)
    # A pipe can only be read once.
    if not file.is_file() or files.marked_encoding(data := files.read_bytes(file)) is None:
        yield file
        return
    with TemporaryDirectory(prefix="mpreg-") as folder:
        copy = Path(folder, file.name)
        files.write_text(copy, files.decode(data))
        yield copy


_EXPIRED, _NOT_YET_VALID = 10, 9
_OTHER_HOST = frozenset((62, 64))
"""The OpenSSL error codes of invalid certificates: X509_V_ERR_... in x509_vfy.h."""


def explain_tls_error(error: ssl.SSLError, host: str) -> str:
    """Explain why an encrypted connection to a host has failed, and how to fix it."""
    if not isinstance(error, ssl.SSLCertVerificationError):
        return f"the encryption failed ({error.reason or error}). If the node does not use TLS, use ws://"
    code = error.verify_code
    if code in _OTHER_HOST:
        return f"its certificate is not valid for {host!r}. Use a host name of the certificate"
    if code == _EXPIRED:
        return "its certificate has expired. Create a new one"
    if code == _NOT_YET_VALID:
        return "its certificate is not valid yet. Check the clocks of both machines"
    return (
        f"its certificate is not signed by a trusted authority ({error.verify_message}). "
        f"Specify the authority: {CA_ARGUMENT}"
    )
