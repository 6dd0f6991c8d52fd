package io.github.decreetx.tests;

import jakarta.persistence.EntityManager;
import jakarta.persistence.EntityManagerFactory;
import java.sql.Connection;
import java.sql.Statement;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.FutureTask;
import java.util.stream.Stream;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** The ways to write during one request's transaction. cmd/internal/tests/orm/escapes_test.go describes their kinds. */
final class Escapes {
    private static final List<String> ROUTES = List.of("named", "second/connection", "second/commit", "unnamed", "nested", "submit", "hook/jta",
            "child/thread", "child/connection", "read", "bystander", "outlive");
    private static final List<String> JPA_ROUTES = List.of("second/entity-manager", "hook/spring");
    private static final ExecutorService OTHER_REQUESTS = Executors.newSingleThreadExecutor();

    private final Stack stack;
    private Callable<?> afterwards = () -> null;

    Escapes(Stack stack) {
        this.stack = stack;
    }

    static List<String> routes(Stack stack) {
        return stack instanceof JpaStack ? Stream.concat(ROUTES.stream(), JPA_ROUTES.stream()).toList() : ROUTES;
    }

    void take(String route, long id, boolean outside) throws Exception {
        if (outside) {
            stack.suspended(() -> take(route, id));
        } else {
            take(route, id);
        }
    }

    /** Runs the work that waits for the transaction's end. */
    void finish() throws Exception {
        afterwards.call();
    }

    private Object take(String route, long id) throws Exception {
        switch (route) {
            case "named" -> insert("orders", id);
            case "second/connection", "second/commit" -> {
                try (Connection connection = stack.source("orders").getConnection()) {
                    connection.setAutoCommit(connection.getAutoCommit() && route.equals("second/connection"));
                    insert(connection, id);
                    if (route.equals("second/commit")) {
                        connection.commit();
                    }
                }
            }
            case "second/entity-manager" -> stack.transaction(0, () -> {
                var factory = ((JpaStack) stack).beans().getBean("ordersEntities", EntityManagerFactory.class);
                try (EntityManager entities = factory.createEntityManager()) {
                    entities.persist(new Item(id, "tea"));
                    entities.flush();
                }
                return null;
            });
            case "unnamed" -> insert("billing", id);
            case "nested" -> stack.decree().block().databases("billing").run(tx -> insert("billing", id));
            case "submit" -> stack.decree().submit(Map.of("orders", Map.of("name", "insert", "args", List.of(id))));
            case "hook/jta" -> stack.decree().transactionManager().registerInterposedSynchronization(
                    JdbcStack.callback(() -> insertInHook(id), status -> { }));
            case "hook/spring" -> TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
                @Override
                public void beforeCommit(boolean readOnly) {
                    insertInHook(id);
                }
            });
            case "child/thread" -> inNewThread(() -> insert("orders", id));
            case "child/connection" -> {
                try (Connection connection = stack.source("orders").getConnection()) {
                    inNewThread(() -> insert(connection, id));
                }
            }
            case "read" -> {
                stack.read("billing", id);
                JdbcStack.query(stack.source("orders"), "SELECT count(*) FROM item");
            }
            case "bystander" -> OTHER_REQUESTS.submit(() -> insert("orders", id)).get();
            case "outlive" -> {
                var ended = new FutureTask<>(() -> null);
                var task = new FutureTask<>(() -> ended.get() == null ? insert("orders", id) : null);
                new Thread(task).start();
                afterwards = () -> {
                    ended.run();
                    return task.get();
                };
            }
            default -> throw new IllegalArgumentException("unknown route " + route);
        }
        return null;
    }

    private Object insert(String database, long id) throws Exception {
        stack.insert(database, id, "tea");
        return null;
    }

    private static int insert(Connection connection, long id) throws Exception {
        try (Statement statement = connection.createStatement()) {
            return statement.executeUpdate("INSERT INTO item VALUES (" + id + ", 'tea')");
        }
    }

    private void insertInHook(long id) {
        try (Connection connection = stack.source("billing").getConnection()) {
            insert(connection, id);
        } catch (Exception e) {
            throw new IllegalStateException(e);
        }
    }

    private static void inNewThread(Callable<?> work) throws Exception {
        var task = new FutureTask<>(work);
        new Thread(task).start();
        task.get();
    }
}
