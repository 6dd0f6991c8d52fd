import json
import os
import subprocess
from contextlib import contextmanager
from unittest import mock

DECREE = os.environ.get("DECREE_BIN", "decree")


@contextmanager
def throwaway_decree(*options):
    # Settings for a real cluster must not reach the tests.
    env = {name: value for name, value in os.environ.items() if not name.startswith("DECREE_")}
    with subprocess.Popen([DECREE, "dev", "--port=0", "-o", "json", *options], stdout=subprocess.PIPE, env=env) as dev:
        try:
            endpoints = ",".join(f"http://{node['http']}" for node in json.loads(dev.stdout.readline())["nodes"])
            with mock.patch.dict(os.environ, env, clear=True, DECREE_ENDPOINTS=endpoints):
                yield
        finally:
            dev.terminate()
