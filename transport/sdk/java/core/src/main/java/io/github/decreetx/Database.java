package io.github.decreetx;

import java.sql.Connection;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;

/** What the library knows about the database and the driver behind one pool. It is safe for concurrent use. */
final class Database {
    final String product;
    final boolean postgres;
    final boolean mysql;

    Database(Connection connection) throws SQLException {
        product = connection.getMetaData().getDatabaseProductName();
        postgres = product.equals("PostgreSQL");
        mysql = product.matches("MySQL|MariaDB");
    }

    boolean isReadOnly(Connection connection) throws SQLException {
        return connection.isReadOnly();
    }

    Connection unfiltered(Connection connection) throws SQLException {
        return connection;
    }

    /** Runs a query that returns one value. */
    String ask(Connection connection, String query) throws SQLException {
        try (Statement statement = unfiltered(connection).createStatement(); ResultSet row = statement.executeQuery(query)) {
            row.next();
            return row.getString(1);
        }
    }
}
