package io.github.decreetx.tests.xa;

import static org.assertj.core.api.Assertions.assertThat;

import io.github.decreetx.Decree;
import io.github.decreetx.XaParticipant;
import io.github.decreetx.XaParticipant.Kind;
import java.nio.charset.StandardCharsets;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.UUID;
import javax.sql.DataSource;
import javax.sql.XAConnection;
import javax.sql.XADataSource;
import javax.transaction.xa.XAResource;
import org.h2.jdbcx.JdbcDataSource;
import org.mariadb.jdbc.MariaDbDataSource;
import org.postgresql.ds.PGSimpleDataSource;
import org.postgresql.xa.PGXADataSource;

/** A real database with the table "item". */
record Engine(String url) {
    static final Engine MARIADB = new Engine(System.getenv("MARIADB_URL"));
    static final Engine POSTGRES = new Engine(System.getenv("POSTGRES_URL"));

    /** Returns MariaDB, PostgreSQL, or a new embedded H2 database, which only one process can have open at a time. */
    static Engine open(String product) throws SQLException {
        if (!product.equals("H2")) {
            return product.equals("MariaDB") ? MARIADB : POSTGRES;
        }
        var h2 = new Engine("jdbc:h2:" + System.getenv("H2_DIR") + "/" + UUID.randomUUID() + ";LOCK_TIMEOUT=60000");
        try (Connection connection = h2.connect()) {
            connection.createStatement().execute("CREATE TABLE item (id bigint PRIMARY KEY, note varchar(200))");
        }
        return h2;
    }

    XADataSource source() throws SQLException {
        if (url.startsWith("jdbc:mariadb:")) {
            return new MariaDbDataSource(url());
        }
        if (url.startsWith("jdbc:postgresql:")) {
            var source = new PGXADataSource();
            source.setUrl(url());
            return source;
        }
        var source = new JdbcDataSource();
        source.setUrl(url());
        return source;
    }

    XaParticipant declare(Decree decree, String name) throws SQLException {
        return decree.xaParticipant(name, Kind.DATABASE, XaParticipant.Connector.of(source()));
    }

    /** PostgreSQL is an ordinary participant, whose branches decree finishes itself. */
    static DataSource orders(Decree decree) throws SQLException {
        var source = new PGSimpleDataSource();
        source.setUrl(POSTGRES.url());
        return decree.dataSource("orders", source);
    }

    Connection connect() throws SQLException {
        return DriverManager.getConnection(url());
    }

    static void insert(Connection connection, long id) throws SQLException {
        try (Statement statement = connection.createStatement()) {
            statement.executeUpdate("INSERT INTO item VALUES (" + id + ", 'tea')");
        }
    }

    boolean has(long id) throws SQLException {
        try (Connection connection = connect()) {
            return connection.createStatement().executeQuery("SELECT 1 FROM item WHERE id = " + id).next();
        }
    }

    /** Fails if the row exists, and waits while it is locked. */
    void insertAlone(long id) throws SQLException {
        try (Connection connection = connect()) {
            insert(connection, id);
        }
    }

    void awaitNothingPrepared(String participant) throws SQLException {
        XAConnection connection = source().getXAConnection();
        try {
            Cluster.eventually(() -> assertThat(connection.getXAResource().recover(XAResource.TMSTARTRSCAN))
                    .noneMatch(xid -> new String(xid.getBranchQualifier(), StandardCharsets.US_ASCII).endsWith(participant)));
        } finally {
            connection.close();
        }
    }
}
