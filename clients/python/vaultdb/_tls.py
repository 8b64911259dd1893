"""The settings of TLS, from a file of authorities or from the caller."""

import codecs
import os
import ssl
from typing import Any


class Tls:
    """Has the caller's own context."""

    def __init__(self, context: ssl.SSLContext) -> None:
        self.context = context

    def __reduce__(self) -> tuple[Any, ...]:
        raise TypeError("a client with an ssl_context cannot be pickled: give ca_file instead, or create a client in each process")


class _Authorities(Tls):
    """Trusts only the certificates in a file or in a text. A context cannot be pickled, so another process builds its own."""

    def __init__(self, path: str | None, text: str | None) -> None:
        context = ssl.create_default_context(cafile=path, cadata=text)
        # Python 3.13 has changed the defaults of both flags. With these values, every version accepts what the command line does:
        # an authority without keyUsage, as `openssl req -x509` makes it, and an intermediate one without its root.
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        super().__init__(context)
        self._source = path, text

    def __reduce__(self) -> tuple[Any, ...]:
        return _Authorities, self._source


def choose_tls(ca_file: str | None, context: ssl.SSLContext | None) -> Tls | None:
    if context is None:
        return _read_authorities(ca_file) if ca_file else None
    if ca_file:
        raise ValueError("give only one of ca_file and ssl_context: load_verify_locations() adds a file to a context")
    # A context from before gevent's patches is no instance of what `ssl.SSLContext` names afterwards.
    if not hasattr(context, "wrap_bio"):
        raise TypeError(f"ssl_context must be an ssl.SSLContext, not {type(context).__name__}: give the path of a file as ca_file")
    return Tls(context)


def _read_authorities(ca_file: str) -> Tls:
    path = ca_file if os.path.exists(ca_file) else os.path.expanduser(ca_file)
    with open(path, "rb") as file:
        data = file.read()
    # OpenSSL reads this form only from a file.
    if data.startswith(b"-----BEGIN TRUSTED"):
        return _Authorities(os.path.abspath(path), None)
    text = data.decode("utf-16" if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)) else "ascii", "ignore")
    # The text is never empty, which would mean the authorities of the system.
    return _Authorities(None, "\n".join(line.strip() for line in text.splitlines() if line.isascii()) + "\n")
