"""Starts a Django project with the common plugins, Redis, a cluster, and two databases behind PgBouncer."""

import json
import os
import sys
import tempfile
from pathlib import Path
from urllib.parse import urlsplit

import django
import psycopg
import servers
from django.conf import settings
from django.core.management import call_command
from django.db import connections
from servers import cluster

ALIASES = {"orders": "default", "billing": "billing"}
APPS = ["django.contrib.contenttypes", "django.contrib.auth", "cacheops", "cachalot", "pgtrigger", "pghistory"]
APPS += ["reversion", "django_plugins"]
REDIS = Path(sys.base_prefix, "bin", "redis-server")  # scripts/orm-programs.sh installs it beside Python.


def database(url):
    at = urlsplit(url)
    address = {"NAME": at.path[1:], "USER": at.username, "HOST": at.hostname, "PORT": at.port}
    return {"ENGINE": "django.db.backends.postgresql", "ATOMIC_REQUESTS": True, **address}


def start(resources):
    """Adds the cleanup to an ExitStack."""
    admin = resources.enter_context(psycopg.connect(os.environ["ORDERS_URL"], autocommit=True))
    urls, participants = {}, {}
    for name in ALIASES:
        db = f"plugins_{name}_{os.getpid()}"
        admin.execute(f"CREATE DATABASE {db}")
        resources.callback(admin.execute, f"DROP DATABASE {db}")
        urls[name] = os.environ[db] = urlsplit(os.environ["ORDERS_URL"])._replace(path=db).geturl()
        participants[name] = {"driver": "postgres", "dsn": f"env:{db}", "catalogue": {}}
    pooled = resources.enter_context(servers.pgbouncer(urls, size=2))
    redis = servers.server(lambda port: [REDIS, "--bind", "127.0.0.1", "--port", str(port), "--save", ""])
    databases = {alias: database(pooled[name]) for name, alias in ALIASES.items()}
    # The replica is the primary on other connections, so it has every committed row and no others.
    databases["replica"] = database(urls["orders"]) | {"ATOMIC_REQUESTS": False}
    databases["default"]["OPTIONS"] = {"pool": {"min_size": 1, "max_size": 10}}
    resources.callback(lambda: connections["default"].close_pool())
    settings.configure(
        DATABASES=databases,
        INSTALLED_APPS=APPS,
        MIGRATION_MODULES={app.rpartition(".")[2]: None for app in APPS},
        CACHEOPS_REDIS={"host": "127.0.0.1", "port": resources.enter_context(redis)},
        CACHEOPS={"django_plugins.cacheops": {"ops": "all", "timeout": 3600, "db_agnostic": False}},
        CACHALOT_ONLY_CACHABLE_TABLES=["django_plugins_cachalot"],
        PGTRIGGER_INSTALL_ON_MIGRATE=True,
        REST_FRAMEWORK={"DEFAULT_AUTHENTICATION_CLASSES": []},
        SECRET_KEY="test",
        USE_TZ=True,
    )
    django.setup()
    resources.callback(connections.close_all)
    for alias in ALIASES.values():
        call_command("migrate", database=alias, run_syncdb=True, verbosity=0)
        django.apps.apps.get_model("pghistory.Context").install_pgh_attach_context_func(using=alias)
    file = Path(resources.enter_context(tempfile.TemporaryDirectory()), "participants.yaml")
    file.write_text(json.dumps(participants))
    resources.enter_context(cluster(file))
