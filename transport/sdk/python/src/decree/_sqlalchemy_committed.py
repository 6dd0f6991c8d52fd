"""Runs a block that saves only what the application has committed.

The block holds the connections, and each transaction of the session is a savepoint on them. This is SQLAlchemy's own
join_transaction_mode="create_savepoint", so commit, rollback, close, begin and a failed flush keep their usual
meaning. When the block ends, it discards the session's last transaction, as closing the session would.
"""

from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial
from typing import Any, NoReturn

from sqlalchemy import Connection, Transaction
from sqlalchemy.exc import DBAPIError, InvalidRequestError
from sqlalchemy.orm import InstanceState, Session, make_transient

from ._errors import Refused
from ._protocol import calls_function, is_write
from ._sqlalchemy_binds import Bind, joining_with_savepoint
from ._sqlalchemy_events import collection_of
from ._sqlalchemy_work import EMPTY_COMMIT_FAILED, SessionWork
from ._transaction import log

COMMIT_EARLIER = "commit in the endpoint, or pass committed_only=False so that the block commits the session"
IN_BEGIN = f"a dependency's `with session.begin()` would commit after the block has ended; {COMMIT_EARLIER}"
UNCOMMITTED = (
    "participant {!r} has changes that the request did not commit, and {}; commit them, or give decree's dependency "
    "committed_only=False to save such changes. Only if no dependency commits later, committed_only=True discards them"
)
# These results change with a write that no statement's text has shown. On PostgreSQL, an open savepoint gets a
# transaction ID of its own when it changes or locks a row.
WRITES = {
    "postgresql": "SELECT count(*) > 1 FROM pg_locks WHERE pid = pg_backend_pid() AND locktype = 'transactionid'",
    "mysql": "SHOW SESSION STATUS WHERE Variable_name RLIKE '^Com_(insert|update|delete|replace|load)'",
}


class _HeldBack:
    """Stands in for a session's after_commit listeners, which must wait for decree's commit."""

    def __init__(self, listeners: Any, on_commit: Callable[[], None]) -> None:
        self.original, self.on_commit = listeners, on_commit

    def __call__(self, session: Session) -> None:
        if session.in_nested_transaction():
            self.original(session)
        else:
            self.on_commit()

    def __getattr__(self, name: str) -> Any:
        return getattr(self.original, name)


class CommittedWork(SessionWork):
    # Whether the session's current transaction may have written. After the block, that is the discarded one.
    written = False
    # The response's status, if the application has not chosen whether uncommitted changes are saved.
    status: int | None = None

    def __init__(self, session: Session) -> None:
        super().__init__(session)
        self.connections: dict[Bind, Connection] = {}
        self.transactions: list[Transaction] = []
        # It closes the connections that the block has taken from a pool.
        self.taken = ExitStack()
        # The objects that the session has inserted, which an abort makes transient again.
        self.inserted: list[InstanceState[Any]] = []
        # The connections that may have had such a write in the current transaction, with the earlier result of WRITES.
        self.unseen: dict[Connection, object] = {}

    def open(self) -> None:
        if self.opened:
            return
        self.opened, session = True, self.session
        self.watch_session()
        self.listen(session, "after_rollback", self.after_rollback)
        self.listen(session, "pending_to_persistent", lambda _, state: self.inserted.append(state))
        self.replace("connection", partial(self.hand_out, session.connection))
        dispatch: Any = session.dispatch
        dispatch.after_commit = _HeldBack(collection_of(session, "after_commit"), self.note_commit)
        if not session._is_clean():  # Without a transaction, rollback() would keep these changes.
            session.begin()

    def holds(self, bind: Bind) -> bool:
        return bind in self.connections

    def connect(self, bind: Any) -> Connection:
        if self.holds(bind):
            return self.connections[bind]
        if isinstance(bind, Connection):  # It is in a transaction only in a simulation.
            connection = bind
            self.transactions.append(bind.begin_nested() if bind.in_transaction() else bind.begin())
        else:
            connection = self.taken.enter_context(bind.connect())
            if options := getattr(self.session, "execution_options", None):  # SQLAlchemy 2.1
                connection.execution_options(**options)
            self.transactions.append(connection.get_transaction() or connection.begin())
        self.connections[connection] = self.connections[connection.engine] = connection
        self.listen(connection, "before_cursor_execute", self.note_statement)
        return connection

    def after_transaction_create(self, _session: Session, transaction: Any) -> None:
        transaction._decree_written_before = self.written
        if self.opened and not transaction.parent:
            if not self.flushed:
                self.written, self.unseen = False, {}
            transaction._connection_for_bind = partial(self.connection_for_bind, transaction._connection_for_bind)

    def after_rollback(self, session: Session) -> None:
        self.written = getattr(session.get_nested_transaction(), "_decree_written_before", False)

    def connection_for_bind(self, original: Callable[..., Connection], bind: Bind, options: Any) -> Connection:
        if not self.opened or not self.holds(bind):
            return original(bind, options)
        with joining_with_savepoint(self.session):
            return original(self.connections[bind], options)

    def hand_out(self, original: Callable[..., Connection], *args: Any, **options: Any) -> Connection:
        """The application can use the driver's connection below this one, for COPY for example."""
        connection = original(*args, **options)
        if not (self.written or self.simulated or connection in self.unseen) and self.holds(connection):
            mysql = connection.dialect.name == "mysql"
            self.unseen[connection] = connection.exec_driver_sql(WRITES["mysql"]).all() if mysql else [(False,)]
        return connection

    def note_statement(self, connection: Connection, _cursor: Any, sql: str, parameters: Any, *_: Any) -> Any:
        self.written = self.written or (not self.flushed and is_write(sql, connection.dialect.name != "mysql"))
        if connection.dialect.name == "postgresql" and not self.written and calls_function(sql):
            self.unseen[connection] = [(False,)]
        return sql, parameters

    def stop_listening(self) -> None:
        super().stop_listening()
        dispatch: Any = self.session.dispatch
        if isinstance(dispatch.after_commit, _HeldBack):
            dispatch.after_commit = dispatch.after_commit.original

    def flush(self) -> bool:
        if self.session._trans_context_manager:
            self.adapters[0].refuse(IN_BEGIN)
        if not self.flushed:
            self.flushed, self.written = True, self.written and self.session.in_transaction()
            if self.status is not None:
                self.check_uncommitted(self.status)
        self.discard()
        return False

    def check_uncommitted(self, status: int) -> None:
        """Lets the block discard changes only if nothing else suggests that they were saved."""
        session, tx = self.session, self.adapters[0]._tx
        self.written |= bool(session.new or session.deleted or any(map(session.is_modified, session.dirty)))
        for connection, earlier in list(self.unseen.items()) if session.in_transaction() and not self.simulated else ():
            with suppress(DBAPIError):  # After an error, the transaction has nothing to commit.
                self.written |= connection.exec_driver_sql(WRITES[connection.dialect.name]).all() != earlier
        name = next(name for name, branch in tx._branches.items() if branch.work is self)
        if self.written and status < 400:
            tx._refuse(UNCOMMITTED.format(name, "the response reports a success"))
        if self.written and (tx._may_have_prepared or tx._enlisted - tx._branches.keys()):
            tx._refuse(UNCOMMITTED.format(name, "the other branches would commit unless you call tx.abort()"))

    def discard(self) -> None:
        """Rolls back to the last commit. Unlike Session.rollback, it leaves the objects readable."""
        while transaction := self.session.get_nested_transaction() or self.session.get_transaction():
            transaction.close()

    def seal(self) -> None:
        pass

    def roll_back_session(self) -> None:
        with self.taken:
            for transaction in reversed(self.transactions):
                if transaction.is_active:
                    transaction.rollback()
            self.discard()
        for state in self.inserted:
            if state.session is self.session and (instance := state.obj()) is not None:
                make_transient(instance)
        with suppress(InvalidRequestError):  # The application may have closed the session permanently.
            self.session.begin().rollback()  # This expires the other objects, and runs the rollback listeners.

    def close(self) -> None:
        with self.taken:
            super().close()

    def commit(self) -> None:
        if not self.opened:
            return
        self.opened, session = False, self.session
        try:
            self.discard()
            for transaction in self.transactions:
                transaction.commit()
            self.taken.close()
        except BaseException as error:
            self.close()
            if self.simulated or not isinstance(error, Exception):
                raise
            log.warning(EMPTY_COMMIT_FAILED, self.adapters[0]._tx.txid, error)
        if self.has_committed:
            session.dispatch.after_commit(session)
        if self.written:  # The application believes that its transaction is still open, and may yet commit it.
            vars(session.get_transaction() or session.begin())["commit"] = _refuse_late_commit


def _refuse_late_commit(**_: object) -> NoReturn:
    raise Refused(f"the block has ended and has discarded the writes that this would commit; {COMMIT_EARLIER}")
