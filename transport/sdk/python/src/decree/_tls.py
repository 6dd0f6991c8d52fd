"""A client's certificates, which are read again after a renewal, and the errors of a handshake."""

import logging
import os
import re
import ssl
import tempfile
from contextlib import ExitStack
from pathlib import Path

#: The path of a PEM file, or its text.
PEM = str | os.PathLike[str] | None

# A server sends these alerts only during a handshake. Others, such as "bad record MAC", can follow a request.
_HANDSHAKE_ALERT = re.compile(r"ALERT_(\w*CERTIFICATE|UNKNOWN_CA|ACCESS_DENIED|HANDSHAKE_FAILURE|DECRYPT_ERROR)")


class Credentials:
    """Threads share it without a lock. At worst, several of them load the same files."""

    def __init__(self, ca: PEM, cert: PEM, key: PEM) -> None:
        # The process may change its directory later. Symbolic links stay, because a renewal may replace them.
        self.sources = [Path(pem).absolute() if pem and not _is_text(pem) else pem for pem in (ca, cert, cert and key)]
        self.loaded = self._versions(), _load(*self.sources)
        #: Why the current files cannot be loaded, if they cannot.
        self.problem = ""

    def context(self) -> ssl.SSLContext:
        """Returns the context for a new connection. While the files are unusable, that is the last good one."""
        try:
            if (versions := self._versions()) != self.loaded[0]:
                self.loaded = versions, _load(*self.sources)
            self.problem = ""
        except OSError as error:
            if isinstance(error, TimeoutError) and error.errno is None:  # A signal handler raised it.
                raise
            problem = f"the previous certificates are still in use, because the files cannot be loaded: {error}"
            if problem != self.problem:
                logging.getLogger("decree").warning(problem)
            self.problem = problem
        return self.loaded[1]

    def _versions(self) -> list[tuple[int, ...]]:
        # Unlike the ssl module, stat names a file that is missing.
        stats = [source.stat() for source in self.sources if isinstance(source, Path)]
        return [(stat.st_ino, stat.st_size, stat.st_mtime_ns, stat.st_ctime_ns) for stat in stats]

    def explain(self, error: ssl.SSLError) -> str:
        """Describes a failed handshake."""
        if isinstance(error, ssl.SSLCertVerificationError):
            check = "ca is the cluster's authority, and that the node's certificate is current and names this host"
        elif is_handshake_alert(error):
            check = "cert is set, has not expired, and was issued by the cluster's authority"
        else:
            check = "the endpoint is a running node with TLS"
        return f"the TLS handshake failed: {error}; check that {check}" + (self.problem and f"; {self.problem}")


def is_handshake_alert(error: BaseException) -> bool:
    return isinstance(error, ssl.SSLError) and bool(_HANDSHAKE_ALERT.search(getattr(error, "reason", None) or ""))


def _is_text(pem: PEM) -> bool:
    return isinstance(pem, str) and "-----BEGIN " in pem


def _load(ca: PEM, cert: PEM, key: PEM) -> ssl.SSLContext:
    def path_of(pem: str | os.PathLike[str]) -> str | os.PathLike[str]:
        if not _is_text(pem):
            return pem
        # The ssl module loads a client certificate only from files. Only this user can read the directory.
        path = Path(files.enter_context(tempfile.TemporaryDirectory()), "client.pem")
        path.write_text(str(pem))
        return path

    if _is_text(ca):
        # Bundles have comments that are not ASCII, which cadata rejects.
        context = ssl.create_default_context(cadata=str(ca).encode("ascii", "ignore").decode())
    else:
        context = ssl.create_default_context(cafile=ca or None)
    context.set_alpn_protocols(["http/1.1"])
    if cert:
        with ExitStack() as files:
            context.load_cert_chain(path_of(cert), path_of(key) if key else None)
    return context
