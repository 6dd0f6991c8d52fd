package io.github.decreetx.tests;

import java.sql.SQLException;
import java.util.concurrent.atomic.AtomicLong;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import javax.sql.DataSource;

/** Reads what has committed, on connections that no transaction manager knows. "orders" is PostgreSQL, and "billing" is MySQL. */
final class Rows {
    static final DataSource ORDERS = Pools.open("orders");
    static final DataSource BILLING = Pools.open("billing");

    private static final AtomicLong LAST_ID = new AtomicLong();

    private Rows() {}

    static long newId() {
        return LAST_ID.incrementAndGet();
    }

    /** Returns the names of the databases that have the row, separated by a space. */
    static String where(long id) {
        return Stream.of("orders", "billing").filter(name -> {
            try {
                return JdbcStack.query(name.equals("orders") ? ORDERS : BILLING, "SELECT 1 FROM item WHERE id = " + id) != null;
            } catch (SQLException e) {
                throw new IllegalStateException(e);
            }
        }).collect(Collectors.joining(" "));
    }
}
