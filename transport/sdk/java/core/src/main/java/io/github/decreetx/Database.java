package io.github.decreetx;

import java.lang.reflect.Method;
import java.lang.reflect.Proxy;
import java.sql.Connection;
import java.sql.DatabaseMetaData;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.Objects;

/** What the library knows about the database and the driver behind one pool. It is safe for concurrent use. */
final class Database {
    private static final String DRUID_CONNECTION = "com.alibaba.druid.proxy.jdbc.ConnectionProxyImpl";
    private static final String POSTGRES_CONNECTION = "org.postgresql.PGConnection";

    final String product;
    final boolean postgres;
    final boolean mysql;

    /** Druid's getRawObject, or null if the pool has no Druid filters. */
    private final Method rawObject;
    /** The getParameterStatus of PostgreSQL's driver, or null. */
    private final Method parameterStatus;
    /** Asking MySQL costs round trips, so a pool that was writable once is not asked again. */
    private volatile boolean writable;

    Database(Connection connection) throws SQLException {
        product = connection.getMetaData().getDatabaseProductName();
        postgres = isPostgres(connection);
        mysql = isMySql(connection);
        rawObject = find(connection, DRUID_CONNECTION, "getRawObject");
        // Asking a lazy proxy would make it choose between its pools before the application has called setReadOnly.
        boolean lazy = Proxy.isProxyClass(connection.getClass()) && Proxy.getInvocationHandler(connection).getClass().getName().contains("Lazy");
        parameterStatus = postgres && !lazy ? find(unfiltered(connection), POSTGRES_CONNECTION, "getParameterStatus", String.class) : null;
    }

    static boolean isPostgres(Connection connection) throws SQLException {
        return connection.getMetaData().getDatabaseProductName().equals("PostgreSQL");
    }

    static boolean isMySql(Connection connection) throws SQLException {
        return connection.getMetaData().getDatabaseProductName().matches("MySQL|MariaDB");
    }

    /** Returns whether the connection, its session or its server is read-only. It starts no transaction. */
    boolean isReadOnly(Connection connection) throws SQLException {
        if (mysql) {
            writable = writable || !connection.isReadOnly() && ask(connection, "SELECT 0 /*!50708 + @@super_read_only */").equals("0");
            return !writable;
        }
        return connection.isReadOnly() || isOn(connection, "in_hot_standby") || isOn(connection, "default_transaction_read_only");
    }

    private boolean isOn(Connection connection, String parameter) throws SQLException {
        return parameterStatus != null && "on".equals(call(parameterStatus, unfiltered(connection), parameter));
    }

    /** Returns whether a connection of this pool reaches the same tables as another, or a read-only copy of them. */
    boolean mirrors(Connection own, Connection other) throws SQLException {
        DatabaseMetaData first = own.getMetaData();
        DatabaseMetaData second = other.getMetaData();
        if (!product.equals(second.getDatabaseProductName()) || !Objects.equals(own.getCatalog(), other.getCatalog())
                || !Objects.equals(own.getSchema(), other.getSchema())) {
            return false;
        }
        if (Objects.equals(first.getURL(), second.getURL()) && Objects.equals(first.getUserName(), second.getUserName())) {
            return true;
        }
        String system = "SELECT system_identifier FROM pg_control_system()";
        return (isReadOnly(own) || mysql && rejectsWrites(own)) && (!postgres || ask(own, system).equals(ask(other, system)));
    }

    /** Many MySQL replicas are protected only by read_only, or by the privileges of their user. */
    private boolean rejectsWrites(Connection connection) throws SQLException {
        boolean onlyReads = true;
        try (Statement statement = unfiltered(connection).createStatement(); ResultSet grants = statement.executeQuery("SHOW GRANTS")) {
            while (grants.next()) {
                onlyReads &= grants.getString(1).matches("GRANT ((USAGE|SELECT|PROCESS|SHOW \\w+|REPLICATION \\w+),? )+ON .*");
            }
        }
        return onlyReads || ask(connection, "SELECT @@read_only").matches("1|ON");
    }

    /** Returns the connection for the library's own statements, which Druid's SQL firewall cannot parse. The application's stay filtered. */
    Connection unfiltered(Connection connection) throws SQLException {
        return rawObject != null && call(rawObject, connection) instanceof Connection raw ? raw : connection;
    }

    /** Returns a method of an optional class that the connection wraps, or null. */
    private static Method find(Connection connection, String type, String name, Class<?>... parameters) {
        try {
            Class<?> wrapped = Class.forName(type);
            return connection.isWrapperFor(wrapped) ? wrapped.getMethod(name, parameters) : null;
        } catch (ReflectiveOperationException | SQLException e) {
            return null;
        }
    }

    private static Object call(Method method, Connection connection, Object... args) throws SQLException {
        Class<?> type = method.getDeclaringClass();
        return connection.isWrapperFor(type) ? Proxies.forward(connection.unwrap(type), method, args) : null;
    }

    /** Returns the one value of a query. On PostgreSQL, other statements can follow it. */
    String ask(Connection connection, String query) throws SQLException {
        try (Statement statement = unfiltered(connection).createStatement()) {
            statement.execute(query);
            ResultSet row = statement.getResultSet();
            row.next();
            return row.getString(1);
        }
    }
}
