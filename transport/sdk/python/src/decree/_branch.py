"""What a block needs from a stack, and the handling of connections that all stacks share."""

from abc import ABC, abstractmethod
from collections.abc import Sequence
from typing import NoReturn

from ._drivers import ACTIVE, IDLE, UNKNOWN, Driver
from ._errors import Refused
from ._protocol import Statements, ends_transaction, is_database_error

ENDED = "a COMMIT or ROLLBACK inside the block aborts the transaction; use a savepoint to undo part of the work"


class Branch(ABC):
    """One attempt's use of one database connection. Each stack has a subclass.

    A signal handler can raise an exception in any method. The block then calls rollback or close,
    so these two must work in every state, including before open has finished.
    """

    sql: Statements
    #: The connection, for as long as the branch owns it.
    driver: Driver | None = None
    #: The lists of statements to run before a rollback, by their names in sql.
    undo: Sequence[str] = ()
    #: Why the branch cannot commit, even if the application has caught this error.
    failure: Refused | None = None

    @abstractmethod
    def check(self) -> None:
        """Raises Refused if the connection cannot start a transaction of its own."""

    @abstractmethod
    def open(self) -> None:
        """Takes the connection, opens the ORM's transaction and sets driver."""

    @abstractmethod
    def guard(self) -> None:
        """Makes the application's statements pass through screen. The branch has begun."""

    def can_reopen(self) -> bool:
        """Reports whether another attempt could get a connection."""
        return True

    def translate(self, error: Exception) -> None:  # noqa: B027
        """Raises the ORM's exception for a driver's error, if it has one."""

    def flush(self) -> bool:
        """Sends the changes that the ORM has kept in memory. Returns whether any listener may have run."""
        return False

    def seal(self) -> None:  # noqa: B027
        """Is called once no branch has changes left."""

    def has_hooks(self) -> bool:
        return False

    @abstractmethod
    def rollback(self) -> None:
        """Calls run_undo and rolls back the ORM's transaction."""

    @abstractmethod
    def close(self) -> None:
        """Closes a connection whose state is unknown. It keeps the after-commit hooks."""

    @abstractmethod
    def commit(self) -> None:
        """Ends the ORM's empty transaction without running hooks."""

    def run_hooks(self) -> None:  # noqa: B027
        """Runs the ORM's after-commit hooks. It is called after commit, for every branch."""

    def refuse(self, message: str = ENDED) -> NoReturn:
        self.failure = self.failure or Refused(message, self.sql.txid)
        raise self.failure

    def screen(self, sql: object) -> None:
        """Refuses a statement that would end the database's transaction, or run after its end."""
        if isinstance(sql, bytes):
            sql = sql.decode(errors="replace")
        if self.failure or not self.driver or self.driver.status() == IDLE:
            self.refuse()
        if isinstance(sql, str) and ends_transaction(sql, self.sql.postgres):
            self.refuse()

    def run_undo(self) -> None:
        """Rolls back in the database, and closes the connection unless it is then known to be clean."""
        steps, self.undo = self.undo, ()
        if not (driver := self.driver):
            return
        clean = False
        try:
            if driver.status() in (ACTIVE, UNKNOWN):  # ACTIVE means that a statement was interrupted.
                return
            restored = True
            for sql in [sql for step in steps for sql in self.sql[step]]:
                try:
                    driver.start([sql])
                    driver.finish()
                except Exception as error:
                    if not is_database_error(error):
                        raise
                    # Some statements are expected to fail, but not the one that restores the settings.
                    restored &= not sql.startswith("SET ")
            driver.connection.rollback()
            clean = restored
        except Exception as error:
            if not is_database_error(error):
                raise
        finally:
            if not clean:
                self.close()


def execute(branches: Sequence[Branch], step: str) -> None:
    """Runs "begin", "prepare" or the empty "commit" on all branches, in parallel if their drivers allow it.

    After a database error it still waits for the other branches, so that their connections stay usable.
    """
    running: list[tuple[Branch, Driver]] = []
    failures: list[tuple[Branch, Exception]] = []
    for branch, driver in [(branch, branch.driver or branch.refuse()) for branch in branches]:
        try:
            branch.undo = () if step == "commit" else ("rollback",)
            driver.start(["COMMIT"] if step == "commit" else branch.sql[step], step == "begin")
            running.insert(len(running) if driver.overlaps else 0, (branch, driver))
        except Exception as error:
            if not is_database_error(error):
                raise
            failures.append((branch, error))
    for branch, driver in running:
        try:
            driver.finish()
            if step == "prepare":
                branch.undo = ()
        except BaseException as error:
            if not isinstance(error, Exception) or not is_database_error(error):
                if driver.status() is None:  # The driver may have read half of a response.
                    branch.close()
                raise
            failures.append((branch, error))
    for branch, failure in failures:
        try:
            raise failure
        except Exception:
            branch.translate(failure)
            raise
