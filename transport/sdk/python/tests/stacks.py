"""The same few operations on the table "item", written for each stack.

Each class takes a database URL for each participant and keeps its connections until close is called.
"""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, nullcontext, suppress
from contextvars import copy_context
from urllib.parse import unquote, urlsplit

import bridge
from bridge import wait

import decree

SELECT = "SELECT note FROM item WHERE id = %s"
INSERT = "INSERT INTO item (id, note) VALUES (%s, %s)"


class Stack:
    """The defaults for a stack that has no hooks or pool of its own."""

    asynchronous, Client = False, decree.Client
    # The ways to write that the stack offers, besides those in scenario.ROUTES. Each is a method that takes an ID.
    routes = ()

    def start(self, function, context=None):
        """Calls function in a thread that has the context, or a copy of this one. Returns a function that waits."""
        with_thread = ThreadPoolExecutor(1)
        future = with_thread.submit((copy_context() if context is None else context).run, function)
        with_thread.shutdown(wait=False)
        return future.result

    def insert_in_own_block(self, client, id):
        with self.block(client=client, billing=self.handles["billing"]):
            self.insert("billing", id, "note")

    def reconnect(self):
        pass

    def hook(self, tx, db, function):
        tx.on_commit(function)

    def late_writer(self, db, id):
        return lambda: self.insert(db, id, "late")

    def end_request(self):
        pass


class AsyncStack(Stack):
    """Its methods must be called inside bridge.run."""

    asynchronous, Client = True, bridge.Client

    def start(self, function, context=None):
        task = (copy_context() if context is None else context).run(asyncio.ensure_future, bridge.spawn(function))
        return lambda: wait(task)

    def use(self, transaction, join):
        self.block = lambda **options: bridge.Block(transaction(**bridge.unwrap(options)))
        self.join = lambda header, **options: bridge.Block(join(header, **bridge.unwrap(options)))


class Psycopg(Stack):
    routes = ("second_executemany",)

    def insert_elsewhere(self, db, id):
        with closing(self.connect(db, autocommit=True)) as connection:
            connection.execute(INSERT, (id, "note"))

    def second_executemany(self, id):
        with closing(self.connect("orders", autocommit=True)) as connection:
            bridge.Sync(connection.cursor()).executemany(INSERT, [(id, "note")])

    def copy_elsewhere(self, id):
        with closing(self.connect("orders", autocommit=True)) as connection:
            copying = connection.cursor().copy("COPY item (id, note) FROM STDIN")
            with bridge.entered(copying) if self.asynchronous else copying as copy:
                bridge.Sync(copy).write_row((id, "note"))

    def __init__(self, urls):
        import psycopg

        self.block, self.join = decree.psycopg.transaction, decree.psycopg.join
        self.error = psycopg.Error
        # Prepared statements are off because they do not work through every version of PgBouncer.
        self.connect = lambda db, **options: psycopg.connect(urls[db], prepare_threshold=None, **options)
        self.handles = {db: self.connect(db) for db in urls}
        self.others = {}

    def reconnect(self):
        for db, connection in self.handles.items():
            if connection.closed:
                with suppress(self.error):
                    self.handles[db] = self.connect(db)

    def sql(self, db, sql):
        cursor = self.handles[db].execute(sql)
        return cursor.fetchone() if cursor.description else None

    def plain(self, db):
        return self.handles[db].transaction()

    def insert(self, db, id, note):
        self.handles[db].execute(INSERT, (id, note))

    insert_now = insert

    def read(self, db, id):
        return (self.handles[db].execute(SELECT, (id,)).fetchone() or [None])[0]

    def read_elsewhere(self, db, id):
        if db not in self.others or self.others[db].closed:
            self.others[db] = self.connect(db, autocommit=True)
        return (self.others[db].execute(SELECT, (id,)).fetchone() or [None])[0]

    def close(self):
        for connection in [*self.handles.values(), *self.others.values()]:
            connection.close()


class AsyncPsycopg(AsyncStack, Psycopg):
    def __init__(self, urls):
        import psycopg

        def connect(db, **options):
            return bridge.Sync(wait(psycopg.AsyncConnection.connect(urls[db], prepare_threshold=None, **options)))

        self.use(decree.psycopg.async_transaction, decree.psycopg.async_join)
        self.error, self.connect = psycopg.Error, connect
        self.handles, self.others = {db: connect(db) for db in urls}, {}

    def sql(self, db, sql):
        cursor = self.handles[db].execute(sql)
        return wait(cursor.fetchone()) if cursor.description else None

    def plain(self, db):
        return bridge.entered(self.handles[db].transaction())

    def read(self, db, id):
        return (wait(self.handles[db].execute(SELECT, (id,)).fetchone()) or [None])[0]

    def read_elsewhere(self, db, id):
        if db not in self.others or self.others[db].closed:
            self.others[db] = self.connect(db, autocommit=True)
        return (wait(self.others[db].execute(SELECT, (id,)).fetchone()) or [None])[0]


class Asyncpg(AsyncStack):
    routes = ("second_executemany",)

    def insert_elsewhere(self, db, id):
        wait(self.pools[db].execute(INSERT % ("$1", "$2"), id, "note"))

    def second_executemany(self, id):
        wait(self.pools["orders"].executemany(INSERT % ("$1", "$2"), [(id, "note")]))

    def copy_elsewhere(self, id):
        wait(self.pools["orders"].copy_records_to_table("item", records=[(id, "note")], columns=["id", "note"]))

    def __init__(self, urls):
        import asyncpg

        self.use(decree.asyncpg.transaction, decree.asyncpg.join)
        self.error = (asyncpg.PostgresError, asyncpg.InterfaceError, asyncpg.InternalClientError)
        self.pools = {db: wait(asyncpg.create_pool(url, min_size=0, max_size=2)) for db, url in urls.items()}
        self.handles = {db: wait(pool.acquire()) for db, pool in self.pools.items()}

    def reconnect(self):
        for db, proxy in self.handles.items():
            if not proxy._con or proxy.is_closed():
                with suppress(*self.error, OSError):
                    wait(self.pools[db].release(proxy))
                    self.handles[db] = wait(self.pools[db].acquire())

    def sql(self, db, sql):
        if ";" in sql:  # Only execute takes several statements.
            wait(self.handles[db].execute(sql))
            return None
        return wait(self.handles[db].fetchrow(sql))

    def plain(self, db):
        return bridge.entered(self.handles[db].transaction())

    def insert(self, db, id, note):
        wait(self.handles[db].execute(INSERT % ("$1", "$2"), id, note))

    insert_now = insert

    def read(self, db, id):
        return wait(self.handles[db].fetchval(SELECT % "$1", id))

    def read_elsewhere(self, db, id):
        return wait(self.pools[db].fetchval(SELECT % "$1", id))

    def close(self):
        for pool in self.pools.values():
            pool.terminate()


class SQLAlchemy(Stack):
    postgres, mysql = "psycopg", "mysqldb"
    routes = "second_connection", "second_driver", "hook_same_session", "hook_other_session"

    def insert_elsewhere(self, db, id):
        from sqlalchemy.orm import Session

        with Session(self.engines[db]) as session, session.begin():
            session.add(self.models[db](id=id, note="note"))

    def second_connection(self, id):
        with self.engines["orders"].begin() as connection:
            connection.exec_driver_sql(INSERT % (int(id), "'note'"))

    def second_driver(self, id):
        with closing(self.engines["orders"].raw_connection()) as connection:
            connection.cursor().execute(INSERT % (int(id), "'note'"))
            connection.commit()

    def before_commit(self, function):
        self.listeners.append((self.sessions["orders"], "before_commit", lambda _: function()))
        self.event.listen(*self.listeners[-1])

    def hook_same_session(self, id):
        self.before_commit(lambda: self.insert_now("orders", id, "note"))

    def hook_other_session(self, id):
        self.before_commit(lambda: self.insert_elsewhere("billing", id))

    def __init__(self, urls, driver=None):
        import sqlalchemy
        from sqlalchemy import orm

        def engine(url):
            scheme, rest = url.split("://")
            if scheme == "mysql":
                return self.create_engine(f"mysql+{self.mysql}://{rest}", pool_size=2)
            name = driver or self.postgres
            options = {"prepare_threshold": None} if name == "psycopg" else {}
            return self.create_engine(f"postgresql+{name}://{rest}", pool_size=2, connect_args=options)

        self.error, self.event = sqlalchemy.exc.SQLAlchemyError, sqlalchemy.event
        self.listeners, self.text = [], sqlalchemy.text
        self.models = {db: self.model(sqlalchemy, orm) for db in urls}
        self.engines, self.others = ({db: engine(url) for db, url in urls.items()} for _ in range(2))
        self.configure(orm)

    def model(self, sqlalchemy, orm):
        class Base(orm.DeclarativeBase):
            pass

        class Item(Base):
            __tablename__ = "item"
            id = orm.mapped_column(sqlalchemy.BigInteger, primary_key=True, autoincrement=False)
            note = orm.mapped_column(sqlalchemy.String(200))

        return Item

    def create_engine(self, url, **options):
        import sqlalchemy

        return sqlalchemy.create_engine(url, **options)

    def configure(self, orm):
        """Sets handles, which the block gets, and sessions, which the other methods use."""
        self.block, self.join = decree.sqlalchemy.transaction, decree.sqlalchemy.join
        self.handles = self.sessions = {db: orm.Session(engine) for db, engine in self.engines.items()}

    def sql(self, db, sql):
        self.sessions[db].flush()
        result = self.sessions[db].execute(
            self.text(sql.replace(":", r"\:")), bind_arguments={"bind": self.engines[db]}
        )
        return result.first() if result.returns_rows else None

    def plain(self, db):
        return self.sessions[db].begin()

    def insert(self, db, id, note):
        self.sessions[db].add(self.models[db](id=id, note=note))

    def insert_now(self, db, id, note):
        self.sessions[db].flush()
        self.sessions[db].execute(self.models[db].__table__.insert().values(id=id, note=note))

    def read(self, db, id):
        return self.sessions[db].query(self.models[db].note).filter_by(id=id).scalar()

    def read_elsewhere(self, db, id):
        with self.others[db].connect() as connection:
            return connection.exec_driver_sql(SELECT % int(id)).scalar()

    def hook(self, tx, db, function):
        self.listeners.append((self.sessions[db], "after_commit", lambda _: function()))
        self.event.listen(*self.listeners[-1])

    def late_writer(self, db, id):
        connection = self.sessions[db].connection({"bind": self.engines[db]})
        return lambda: connection.exec_driver_sql(INSERT % (int(id), "'late'"))

    def end_request(self):
        while self.listeners:
            self.event.remove(*self.listeners.pop())

    def close(self):
        for db, session in self.sessions.items():
            session.close()
            self.engines[db].dispose()
            self.others[db].dispose()


class SQLAlchemyBinds(SQLAlchemy):
    def configure(self, orm):
        self.block, self.join = decree.sqlalchemy.transaction, decree.sqlalchemy.join
        scoped = orm.scoped_session(orm.sessionmaker(binds={self.models[db]: e for db, e in self.engines.items()}))
        self.handles = {db: (scoped, engine) for db, engine in self.engines.items()}
        self.sessions = dict.fromkeys(self.engines, scoped())

    def insert_in_own_block(self, client, id):
        scoped, engine = self.handles["billing"]
        with scoped.session_factory() as session, self.block(client=client, billing=(session, engine)):
            session.add(self.models["billing"](id=id, note="note"))

    def plain(self, db):
        return nullcontext() if self.sessions[db].in_transaction() else super().plain(db)


class SQLModel(SQLAlchemy):
    """Its insert commits, as the CRUD helpers of many applications do."""

    def model(self, sqlalchemy, orm):
        import sqlmodel

        class Base(sqlmodel.SQLModel, registry=orm.registry()):
            pass

        class Item(Base, table=True):
            id: int = sqlmodel.Field(primary_key=True, sa_type=sqlalchemy.BigInteger)
            note: str

        return Item

    def configure(self, orm):
        import sqlmodel

        self.block, self.join = decree.sqlalchemy.transaction, decree.sqlalchemy.join
        self.sessions = {db: sqlmodel.Session(engine) for db, engine in self.engines.items()}
        self.handles = {db: decree.sqlalchemy.flush_on_commit(session) for db, session in self.sessions.items()}

    def insert(self, db, id, note):
        super().insert(db, id, note)
        if not self.sessions[db]._trans_context_manager:  # A commit would end the transaction of plain.
            self.sessions[db].commit()


class AsyncSQLAlchemy(AsyncStack, SQLAlchemy):
    """Inside bridge.run, an AsyncSession's own Session works as it does in AsyncSession.run_sync."""

    postgres, mysql = "asyncpg", "asyncmy"
    hook, late_writer, end_request = SQLAlchemy.hook, SQLAlchemy.late_writer, SQLAlchemy.end_request

    def create_engine(self, url, **options):
        from sqlalchemy.ext.asyncio import create_async_engine

        return create_async_engine(url, **options).sync_engine

    def configure(self, orm):
        from sqlalchemy.ext.asyncio import AsyncEngine, AsyncSession

        self.use(decree.sqlalchemy.async_transaction, decree.sqlalchemy.async_join)
        self.handles = {db: AsyncSession(AsyncEngine(engine)) for db, engine in self.engines.items()}
        self.sessions = {db: session.sync_session for db, session in self.handles.items()}


class AsyncSQLAlchemyPsycopg(AsyncSQLAlchemy):
    postgres, mysql = "psycopg", "aiomysql"


class Peewee(Stack):
    """Uses the adapter that docs/build/adapters.md builds."""

    def insert_elsewhere(self, db, id):
        with self.others[db].connection_context():
            self.others[db].execute_sql(INSERT, (id, "note"))

    def __init__(self, urls):
        import peewee
        import peewee_adapter
        import psycopg

        def database(url):
            return peewee_adapter.Database(url.replace("postgres:", "postgresql:"), prefer_psycopg3=True)

        self.block, self.join = peewee_adapter.stack.transaction, peewee_adapter.stack.join
        self.error = (peewee.PeeweeException, psycopg.Error)
        self.handles, self.others = ({db: database(url) for db, url in urls.items()} for _ in range(2))

    def reconnect(self):
        for database in [*self.handles.values(), *self.others.values()]:
            if not database.is_closed() and database.connection().closed:
                database.close()

    def sql(self, db, sql):
        cursor = self.handles[db].execute_sql(sql)
        return cursor.fetchone() if cursor.description else None

    def plain(self, db):
        return self.handles[db].atomic()

    def insert(self, db, id, note):
        self.handles[db].execute_sql(INSERT, (id, note))

    insert_now = insert

    def read(self, db, id):
        return (self.handles[db].execute_sql(SELECT, (id,)).fetchone() or [None])[0]

    def read_elsewhere(self, db, id):
        return (self.others[db].execute_sql(SELECT, (id,)).fetchone() or [None])[0]

    def close(self):
        for database in [*self.handles.values(), *self.others.values()]:
            database.close()


class Django(Stack):
    """Django's settings are global, so a process can create only one instance."""

    routes = "unnamed_executemany", "hook_same_alias", "hook_other_alias", "child_async_view"

    def insert_elsewhere(self, db, id):
        try:
            self.insert(db if db == "billing" else f"{db}-other", id, "note")
        finally:
            self.connections[f"{db}-other"].close()

    def unnamed_executemany(self, id):
        with self.connections["billing"].cursor() as cursor:
            cursor.executemany(INSERT, [(id, "note")])

    def on_signal(self, db, id):
        from django.db.models.signals import post_init

        def receiver(**_):
            post_init.disconnect(receiver, self.Item)
            self.insert(db, id, "note")

        post_init.connect(receiver, self.Item)
        self.Item()

    def hook_same_alias(self, id):
        self.on_signal("orders", id)

    def hook_other_alias(self, id):
        self.on_signal("billing", id)

    def child_async_view(self, id):
        from asgiref.sync import async_to_sync, sync_to_async

        async_to_sync(sync_to_async(self.insert_elsewhere, thread_sensitive=False))("orders", id)

    def __init__(self, urls):
        import django
        from django.conf import settings
        from django.db import Error, connections, models, transaction

        databases = {"default": {}}
        for db, url in urls.items():
            parts = urlsplit(url)
            for alias in (db, f"{db}-other"):
                databases[alias] = {
                    "ENGINE": "django.db.backends." + ("mysql" if parts.scheme == "mysql" else "postgresql"),
                    "NAME": parts.path[1:],
                    "USER": parts.username,
                    "PASSWORD": unquote(parts.password or ""),
                    "HOST": parts.hostname,
                    "PORT": parts.port,
                }
        settings.configure(DATABASES=databases, TIME_ZONE="UTC")
        django.setup()

        class Item(models.Model):
            id = models.BigIntegerField(primary_key=True)
            note = models.CharField(max_length=200)

            class Meta:
                app_label, db_table = "scenario", "item"

        self.block, self.join = decree.django.atomic, decree.django.join
        self.error, self.transaction, self.Item = Error, transaction, Item
        self.handles = {db: db for db in urls}
        self.connections, self.close = connections, connections.close_all

    def reconnect(self):
        for wrapper in self.connections.all(initialized_only=True):
            if wrapper.connection is None:
                continue
            # On PostgreSQL, is_usable would also reject a live connection with a failed transaction.
            if (
                wrapper.connection.closed
                if wrapper.vendor == "postgresql"
                else wrapper.errors_occurred and not wrapper.is_usable()
            ):
                wrapper.close()

    def sql(self, db, sql):
        with self.connections[db].cursor() as cursor:
            cursor.execute(sql)
            return cursor.fetchone() if cursor.description else None

    def plain(self, db):
        return self.transaction.atomic(db)

    def insert(self, db, id, note):
        self.Item.objects.using(db).create(id=id, note=note)

    def insert_now(self, db, id, note):
        # Django does not notice an error in a raw statement, so only the database can catch it.
        with self.transaction.get_connection(db).cursor() as cursor:
            cursor.execute(INSERT, (id, note))

    def read(self, db, id):
        return self.Item.objects.using(db).filter(id=id).values_list("note", flat=True).first()

    def read_elsewhere(self, db, id):
        return self.read(f"{db}-other", id)

    def hook(self, tx, db, function):
        self.transaction.on_commit(function, using=db)


STACKS = {
    "psycopg": Psycopg,
    "psycopg-async": AsyncPsycopg,
    "asyncpg": Asyncpg,
    "sqlalchemy": SQLAlchemy,
    "sqlalchemy-binds": SQLAlchemyBinds,
    "sqlalchemy-async": AsyncSQLAlchemy,
    "sqlalchemy-async-psycopg": AsyncSQLAlchemyPsycopg,
    "sqlmodel": SQLModel,
    "django": Django,
    "peewee": Peewee,
}
