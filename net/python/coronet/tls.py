"""TLS settings that follow their files."""

import ssl
from contextlib import suppress
from hashlib import sha256
from os import PathLike
from pathlib import Path
from threading import Lock


class TlsFiles:
    """A value for the option `tls`: each new connection uses the present contents of the files.

    `ca` has the trusted authorities. `cert` logs its user in; `key` defaults to the file with the
    extension `.key` beside it. Raises `OSError` if the files are unusable. If they become so later,
    as in the middle of a renewal, the previous contents stay in use.
    """

    def __init__(
        self,
        ca: str | PathLike[str],
        cert: str | PathLike[str] | None = None,
        key: str | PathLike[str] | None = None,
    ) -> None:
        if cert is None and key is not None:
            raise ValueError("key needs a certificate: set cert")
        login = [] if cert is None else [cert, key or Path(cert).with_suffix(".key")]
        self._paths = [Path(path).absolute() for path in (ca, *login)]
        self._lock = Lock()
        self._fingerprints = self._read_fingerprints()
        self._context = self._build_context()

    def load_context(self) -> ssl.SSLContext:
        """Returns the context for one new connection."""
        with self._lock, suppress(OSError):
            fingerprints = self._read_fingerprints()
            if fingerprints != self._fingerprints:
                self._context = self._build_context()
                self._fingerprints = fingerprints
        return self._context

    def _read_fingerprints(self) -> list[bytes]:
        return [sha256(path.read_bytes()).digest() for path in self._paths]

    def _build_context(self) -> ssl.SSLContext:
        ca, *login = self._paths
        context = ssl.create_default_context(cafile=ca)
        if login:
            cert, key = login
            # Without a password, OpenSSL would prompt for that of an encrypted key.
            context.load_cert_chain(cert, key, password="")
        return context
