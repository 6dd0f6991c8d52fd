package io.github.decreetx.tests;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import com.arjuna.ats.internal.jta.transaction.arjunacore.TransactionSynchronizationRegistryImple;
import io.agroal.api.AgroalDataSource;
import io.agroal.api.configuration.supplier.AgroalDataSourceConfigurationSupplier;
import io.agroal.narayana.NarayanaTransactionIntegration;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Savepoint;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Callable;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.transaction.NestedTransactionNotSupportedException;
import org.springframework.transaction.UnexpectedRollbackException;
import org.springframework.transaction.annotation.EnableTransactionManagement;
import org.springframework.transaction.annotation.Propagation;
import org.springframework.transaction.jta.JtaTransactionManager;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** Runs every pair of propagation modes on decree and on Narayana, and expects the same rows, exceptions and callbacks. */
class PropagationTest {
    private static JpaStack decree;
    private static JpaStack narayana;

    /** In CI each case runs with either JPA or JDBC, instead of both. */
    private static final boolean QUICK = System.getenv("ORM_TEST_QUICK") != null;

    private enum Failure { NONE, INNER, OUTER }

    @Configuration(proxyBeanMethods = false)
    @EnableTransactionManagement
    static class WithNarayana {
        @Bean
        JtaTransactionManager transactionManager() {
            var manager = new JtaTransactionManager(com.arjuna.ats.jta.UserTransaction.userTransaction(),
                    com.arjuna.ats.jta.TransactionManager.transactionManager());
            manager.setTransactionSynchronizationRegistry(new TransactionSynchronizationRegistryImple());
            return manager;
        }

        @Bean
        AgroalDataSource orders(JtaTransactionManager manager) throws SQLException {
            return pool(manager, "orders", "org.postgresql.xa.PGXADataSource");
        }

        @Bean
        AgroalDataSource billing(JtaTransactionManager manager) throws SQLException {
            return pool(manager, "billing", "com.mysql.cj.jdbc.MysqlXADataSource");
        }

        private static AgroalDataSource pool(JtaTransactionManager manager, String database, String driver) throws SQLException {
            var jta = new NarayanaTransactionIntegration(manager.getTransactionManager(), manager.getTransactionSynchronizationRegistry());
            return AgroalDataSource.from(new AgroalDataSourceConfigurationSupplier().connectionPoolConfiguration(pool -> pool
                    .maxSize(3).transactionIntegration(jta)
                    .connectionFactoryConfiguration(factory -> factory.connectionProviderClassName(driver).jdbcUrl(Pools.url(database)))));
        }
    }

    @BeforeAll
    static void start() {
        decree = JpaStack.start(JpaStack.WithDecree.class);
        narayana = JpaStack.start(WithNarayana.class);
    }

    @AfterAll
    static void stop() {
        decree.beans().close();
        narayana.beans().close();
    }

    @ParameterizedTest
    @EnumSource(Propagation.class)
    void behavesAsOnNarayana(Propagation outer) {
        for (Propagation inner : Propagation.values()) {
            if (inner == Propagation.NESTED && List.of(Propagation.REQUIRED, Propagation.REQUIRES_NEW, Propagation.NESTED).contains(outer)) {
                continue; // Both refuse it, but Narayana lets the outer method commit without the inner one's work.
            }
            for (Failure failure : Failure.values()) {
                for (boolean jpa : new boolean[] {false, true}) {
                    if (QUICK && jpa != ((outer.ordinal() + inner.ordinal() + failure.ordinal()) % 2 == 0)) {
                        continue;
                    }
                    List<String> got = run(decree, outer, inner, failure, jpa);
                    assertThat(got).as("%s in %s, failure %s, JPA %s", inner, outer, failure, jpa)
                            .isEqualTo(run(narayana, outer, inner, failure, jpa));
                    if (outer == Propagation.REQUIRED && inner == Propagation.REQUIRES_NEW && failure == Failure.OUTER) {
                        assertThat(got).endsWith("rows: ", "rows: orders billing", "rows: ");
                    }
                }
            }
        }
    }

    @Test
    void nestedInsideATransactionIsRefusedAndRollsItBackEvenIfCaught() {
        long id = Rows.newId();
        assertThatThrownBy(() -> decree.transaction(0, () -> {
            write(decree, id, false);
            return assertThatThrownBy(() -> decree.transaction(Propagation.NESTED.value(), 0, () -> failIf(true)))
                    .isInstanceOf(NestedTransactionNotSupportedException.class).hasMessageContainingAll("NESTED", "REQUIRES_NEW", "savepoint");
        })).isInstanceOf(UnexpectedRollbackException.class).rootCause().hasMessageContaining("NESTED");
        assertThat(Rows.where(id)).isEmpty();
    }

    @Test
    void jdbcSavepointUndoesAPartOfTheWork() {
        long kept = Rows.newId();
        long undone = Rows.newId();
        decree.transaction(0, () -> {
            write(decree, kept, false);
            try (Connection orders = decree.source("orders").getConnection(); Connection billing = decree.source("billing").getConnection()) {
                Savepoint inOrders = orders.setSavepoint();
                Savepoint inBilling = billing.setSavepoint();
                write(decree, undone, false);
                orders.rollback(inOrders);
                billing.rollback(inBilling);
            }
            return null;
        });
        assertThat(List.of(Rows.where(kept), Rows.where(undone))).containsExactly("orders billing", "");
    }

    /** The outer method writes before and after it calls the inner one, and catches that one's exception. */
    private static List<String> run(JpaStack stack, Propagation outer, Propagation inner, Failure failure, boolean jpa) {
        List<String> events = new ArrayList<>();
        long[] ids = {Rows.newId(), Rows.newId(), Rows.newId()};
        call(stack, outer, "outer", events, () -> {
            write(stack, ids[0], jpa);
            call(stack, inner, "inner", events, () -> {
                write(stack, ids[1], jpa);
                return failIf(failure == Failure.INNER);
            });
            write(stack, ids[2], jpa);
            return failIf(failure == Failure.OUTER);
        });
        for (long id : ids) {
            events.add("rows: " + Rows.where(id));
        }
        return events;
    }

    private static void call(JpaStack stack, Propagation mode, String name, List<String> events, Callable<?> work) {
        try {
            stack.transaction(mode.value(), 0, () -> {
                TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
                    @Override
                    public void afterCommit() {
                        events.add(name + " committed");
                    }

                    @Override
                    public void afterCompletion(int status) {
                        events.add(name + " completed with " + status);
                    }
                });
                return work.call();
            });
        } catch (RuntimeException e) {
            events.add(name + " threw " + e.getClass().getSimpleName());
        }
    }

    private static void write(JpaStack stack, long id, boolean jpa) {
        for (String database : List.of("orders", "billing")) {
            if (jpa) {
                stack.insert(database, id, "tea");
            } else {
                new JdbcTemplate(stack.source(database)).update("INSERT INTO item VALUES (?, 'tea')", id);
            }
        }
    }

    private static Object failIf(boolean fails) {
        if (fails) {
            throw new ArithmeticException();
        }
        return null;
    }
}
