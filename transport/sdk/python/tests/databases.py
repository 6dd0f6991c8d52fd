"""The databases and the cluster that a module of tests shares.

DECREE_BIN names the decree binary. ORDERS_URL (PostgreSQL) and BILLING_URL (PostgreSQL or MySQL) name
two scratch databases, which the tests modify.
"""

import itertools
import json
import os
import tempfile
import unittest
from contextlib import ExitStack
from pathlib import Path

import psycopg
import servers
import stacks

URLS = {"orders": os.environ["ORDERS_URL"], "billing": os.environ["BILLING_URL"]}
TABLE = "CREATE TABLE IF NOT EXISTS item (id bigint PRIMARY KEY, note varchar(200) NOT NULL)"
PREPARED = "SELECT gid FROM pg_prepared_xacts WHERE database = current_database()"
ids = itertools.count(1)


def set_up_module():
    global admin, apply, engines
    resources = ExitStack()
    unittest.addModuleCleanup(resources.close)
    admin = resources.enter_context(psycopg.connect(URLS["orders"], autocommit=True))
    setup = stacks.SQLAlchemy(URLS)
    for engine in setup.others.values():
        with engine.begin() as connection:
            connection.exec_driver_sql(TABLE)
            connection.exec_driver_sql("DELETE FROM item")
    resources.callback(setup.close)
    engines = setup.others
    participants = {"flaky": {"driver": "sim", "prepare_success_rate": 0}}
    for db, url in URLS.items():
        driver = "mysql" if url.startswith("mysql:") else "postgres"
        participants[db] = {"driver": driver, "dsn": f"env:{db.upper()}_URL", "catalogue": {}}
    file = Path(resources.enter_context(tempfile.TemporaryDirectory()), "participants.yaml")
    file.write_text(json.dumps(participants))
    apply = resources.enter_context(servers.cluster(file))
