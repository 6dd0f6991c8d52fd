"""Starts servers for a test. PGBOUNCER_BIN names the PgBouncer binary."""

import os
import socket
import subprocess
import tempfile
import time
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import urlsplit

from decree_fixture import DECREE, throwaway_decree


@contextmanager
def cluster(file):
    """Runs a cluster with the samples and the file's participants. It yields a function that applies the file again."""

    def apply():
        subprocess.run([DECREE, "participant", "apply", "-f", file], stdout=subprocess.DEVNULL, check=True)

    with throwaway_decree():
        apply()
        yield apply


@contextmanager
def server(command):
    """Runs command(port) with a free port, and yields the port once it accepts connections."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    with tempfile.TemporaryFile("w+") as log, subprocess.Popen(command(port), stdout=log, stderr=log) as process:
        try:
            while not _listens(port):
                if process.poll() is not None:
                    log.seek(0)
                    raise RuntimeError(f"{process.args[0]} exited: {log.read()}")
                time.sleep(0.01)
            yield port
        finally:
            process.kill()


def _listens(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@contextmanager
def pgbouncer(urls, size=1):
    """Takes PostgreSQL URLs by name, and yields the URL of a pool with `size` server connections for each."""

    def command(port):
        lines = ["[databases]"]
        for name, url in urls.items():
            at = urlsplit(url)
            login = f"user={at.username}" + (f" password={at.password}" if at.password else "")
            lines.append(f"{name} = host={at.hostname} port={at.port} dbname={at.path[1:]} {login}")
        lines += ["[pgbouncer]", "listen_addr = 127.0.0.1", f"listen_port = {port}", "unix_socket_dir ="]
        lines += ["auth_type = any", "pool_mode = transaction", f"default_pool_size = {size}"]
        if os.geteuid() == 0:
            lines.append("user = nobody")  # PgBouncer refuses to run as root.
        file = Path(directory, "pgbouncer.ini")
        file.write_text("\n".join(lines))
        return [os.environ.get("PGBOUNCER_BIN", "pgbouncer"), file]

    with tempfile.TemporaryDirectory() as directory, server(command) as port:
        yield {name: f"postgres://app@127.0.0.1:{port}/{name}" for name in urls}
