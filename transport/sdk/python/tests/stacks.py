"""The same few operations on the table "item", written for each stack.

Each class takes a database URL for each participant and keeps its connections until close is called.
"""

from contextlib import suppress
from urllib.parse import unquote, urlsplit

import decree

SELECT = "SELECT note FROM item WHERE id = %s"
INSERT = "INSERT INTO item (id, note) VALUES (%s, %s)"


class Psycopg:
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

    def hook(self, tx, db, function):
        tx.on_commit(function)

    def late_writer(self, db, id):
        return lambda: self.insert(db, id, "late")

    def end_request(self):
        pass

    def close(self):
        for connection in [*self.handles.values(), *self.others.values()]:
            connection.close()


class SQLAlchemy:
    def __init__(self, urls, driver="psycopg"):
        import sqlalchemy
        from sqlalchemy import orm

        class Base(orm.DeclarativeBase):
            pass

        class Item(Base):
            __tablename__ = "item"
            id = orm.mapped_column(sqlalchemy.BigInteger, primary_key=True, autoincrement=False)
            note = orm.mapped_column(sqlalchemy.String(200))

        def engine(url):
            scheme, rest = url.split("://")
            if scheme == "mysql":
                return sqlalchemy.create_engine(f"mysql+mysqldb://{rest}", pool_size=1)
            options = {"prepare_threshold": None} if driver == "psycopg" else {}
            return sqlalchemy.create_engine(f"postgresql+{driver}://{rest}", pool_size=1, connect_args=options)

        self.block, self.join = decree.sqlalchemy.transaction, decree.sqlalchemy.join
        self.error, self.event, self.Item = sqlalchemy.exc.SQLAlchemyError, sqlalchemy.event, Item
        self.handles = {db: orm.Session(engine(url)) for db, url in urls.items()}
        self.others = {db: engine(url) for db, url in urls.items()}
        self.listeners, self.text = [], sqlalchemy.text

    def reconnect(self):
        pass  # The pool replaces broken connections.

    def sql(self, db, sql):
        self.handles[db].flush()
        result = self.handles[db].execute(self.text(sql.replace(":", r"\:")))
        return result.first() if result.returns_rows else None

    def plain(self, db):
        return self.handles[db].begin()

    def insert(self, db, id, note):
        self.handles[db].add(self.Item(id=id, note=note))

    def insert_now(self, db, id, note):
        self.handles[db].flush()
        self.handles[db].execute(self.Item.__table__.insert().values(id=id, note=note))

    def read(self, db, id):
        return self.handles[db].query(self.Item.note).filter_by(id=id).scalar()

    def read_elsewhere(self, db, id):
        with self.others[db].connect() as connection:
            return connection.exec_driver_sql(SELECT, (id,)).scalar()

    def hook(self, tx, db, function):
        self.listeners.append((self.handles[db], "after_commit", lambda _: function()))
        self.event.listen(*self.listeners[-1])

    def late_writer(self, db, id):
        connection = self.handles[db].connection()
        return lambda: connection.exec_driver_sql(INSERT, (id, "late"))

    def end_request(self):
        while self.listeners:
            self.event.remove(*self.listeners.pop())

    def close(self):
        for db, session in self.handles.items():
            session.close()
            session.get_bind().dispose()
            self.others[db].dispose()


class Django:
    """Django's settings are global, so a process can create only one instance."""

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

    def late_writer(self, db, id):
        return lambda: self.insert(db, id, "late")

    def end_request(self):
        pass


STACKS = {"psycopg": Psycopg, "sqlalchemy": SQLAlchemy, "django": Django}
