import peewee

import decree
from decree.adapter import Adapter, Stack, check_write, driver_for

screens = {}  # for each connection that is in a block


class Database(peewee.PostgresqlDatabase):
    def execute_sql(self, sql, params=None):
        if screen := screens.get(self.connection()):
            screen(sql)
        check_write(self.connection(), sql)  # An open block refuses a write on another connection.
        return super().execute_sql(sql, params)


class Peewee(Adapter[Database]):
    connection = None

    def check(self):
        if self.database.in_transaction():
            raise decree.Refused("the database is already in a transaction")

    def open(self):
        self.connection = self.database.connection()
        self.database.push_transaction(self)  # atomic() now makes a savepoint.
        self.driver = driver_for(self.connection)

    def guard(self):
        screens[self.connection] = self.screen

    def release(self, committed):
        screens.pop(self.connection, None)
        while self.database.in_transaction():
            self.database.pop_transaction()

    def close(self):
        self.release(False)
        self.database.close()


stack = Stack(Peewee)
