import io.github.decreetx.Decree;
import java.io.IOException;
import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.SQLException;
import javax.sql.DataSource;
import org.postgresql.ds.PGSimpleDataSource;

/** The program of docs/start/tutorial.md. Run it from the top of the clone. */
public record Tutorial(Decree decree, DataSource orders, DataSource stock) {
    static final class OutOfStock extends RuntimeException {
        private static final long serialVersionUID = 1;
    }

    public static void main(String[] args) throws Exception {
        try (Decree decree = Decree.builder().build()) {
            Tutorial shop = new Tutorial(decree,
                    decree.dataSource("orders", database("ORDERS_URL")), decree.dataSource("stock", database("STOCK_URL")));
            shop.order("tea", 3);
            shop.order("tea", 1000);
            cluster("kill-leader");
            try {
                shop.order("tea", 4); // The library waits for the new leader.
            } finally {
                cluster("restart");
            }
        }
    }

    void order(String item, int quantity) throws SQLException {
        try {
            // The block commits in both databases when the function returns. An exception rolls both back.
            decree.block().databases("orders", "stock").run(tx -> {
                update(orders, "INSERT INTO orders (item, quantity) VALUES (?, ?)", item, quantity);
                if (update(stock, "UPDATE stock SET quantity = quantity - ? WHERE item = ? AND quantity >= ?", quantity, item, quantity) == 0) {
                    throw new OutOfStock();
                }
                return null;
            });
            System.out.println(quantity + " " + item + ": committed");
        } catch (OutOfStock e) {
            System.out.println(quantity + " " + item + ": aborted, out of stock");
        }
    }

    static int update(DataSource database, String sql, Object... args) throws SQLException {
        try (Connection connection = database.getConnection(); PreparedStatement statement = connection.prepareStatement(sql)) {
            for (int i = 0; i < args.length; i++) {
                statement.setObject(i + 1, args[i]);
            }
            return statement.executeUpdate();
        }
    }

    /** An application would use its connection pool here. */
    static DataSource database(String variable) {
        PGSimpleDataSource source = new PGSimpleDataSource();
        source.setUrl("jdbc:" + System.getenv(variable));
        return source;
    }

    static void cluster(String command) throws IOException, InterruptedException {
        if (new ProcessBuilder("scripts/cluster.sh", "-d", "data/tutorial", command).inheritIO().start().waitFor() != 0) {
            throw new IOException("cluster.sh " + command + " failed");
        }
    }
}
