package io.github.decreetx.tests;

import com.zaxxer.hikari.HikariDataSource;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Proxy;
import java.net.URI;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.Locale;

/** Connects to the databases that the Go harness provides in ORDERS_URL and BILLING_URL. */
final class Pools {
    /** If this is set, it runs when the library is about to return a connection that was taken since. */
    static volatile Runnable beforeRelease;

    private Pools() {}

    static String url(String database) {
        URI url = URI.create(System.getenv(database.toUpperCase(Locale.ROOT) + "_URL"));
        String[] login = url.getUserInfo().split(":");
        String address = "://" + url.getHost() + ":" + url.getPort() + url.getPath() + "?user=" + login[0] + "&password=" + login[1];
        return url.getScheme().equals("mysql") ? "jdbc:mysql" + address + "&sslMode=DISABLED&allowPublicKeyRetrieval=true"
                : "jdbc:postgresql" + address + "&sslmode=disable";
    }

    /** The pools are small so that sessions are reused. */
    static HikariDataSource open(String database) {
        HikariDataSource pool = new Watched();
        pool.setJdbcUrl(url(database));
        pool.setMaximumPoolSize(3);
        pool.setMinimumIdle(0);
        return pool;
    }

    static class Watched extends HikariDataSource {
        @Override
        public Connection getConnection() throws SQLException {
            Connection connection = super.getConnection();
            Runnable hook = beforeRelease;
            return hook == null ? connection : (Connection) Proxy.newProxyInstance(
                    Pools.class.getClassLoader(), new Class<?>[] {Connection.class}, (proxy, method, args) -> {
                        if (method.getName().equals("close")) {
                            hook.run();
                        }
                        try {
                            return method.invoke(connection, args);
                        } catch (InvocationTargetException e) {
                            throw e.getCause();
                        }
                    });
        }
    }
}
