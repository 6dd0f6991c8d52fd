package io.github.decreetx.tests;

import static org.assertj.core.api.Assertions.assertThat;

import io.github.decreetx.Decree;
import io.github.decreetx.spring.DecreeAutoConfiguration;
import jakarta.persistence.EntityManager;
import org.junit.jupiter.api.Nested;
import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.context.annotation.Configuration;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.test.context.ContextConfiguration;
import org.springframework.test.context.TestPropertySource;
import org.springframework.test.context.transaction.TestTransaction;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.jta.JtaTransactionManager;

/** An application's own tests on H2. */
class EmbeddedDatabaseTest {
    @Configuration(proxyBeanMethods = false)
    @EnableAutoConfiguration
    static class Application {}

    interface Checks {
        @Test
        @Transactional
        default void rollsBackAndCommits(@Autowired EntityManager entities, @Autowired JdbcTemplate sql) {
            for (int rows : new int[] {0, 1}) {
                entities.persist(new Item(1, "tea"));
                entities.flush();
                if (rows == 1) {
                    TestTransaction.flagForCommit();
                }
                TestTransaction.end();
                assertThat(sql.queryForObject("SELECT count(*) FROM item", int.class)).isEqualTo(rows);
                TestTransaction.start();
            }
        }
    }

    @Nested
    @SpringBootTest(classes = Application.class, properties = {"decree.participants.orders=dataSource", "spring.transaction.default-timeout=300"})
    class WholeApplication implements Checks {
        @Test
        void appliesSpringsSettings(@Autowired JtaTransactionManager manager) {
            assertThat(manager.getDefaultTimeout()).isEqualTo(300);
        }
    }

    @Nested
    @ContextConfiguration(classes = Application.class)
    class Slice extends Boot.JpaSlice implements Checks {}

    @Nested
    @ContextConfiguration(classes = Application.class)
    @ImportAutoConfiguration(DecreeAutoConfiguration.class)
    @TestPropertySource(properties = {"decree.test-mode=true", "decree.endpoints="})
    class SliceInTestMode extends Boot.JpaSlice implements Checks {
        @Test
        @Transactional
        void blockWithAKeyStaysInTheTestsTransaction(@Autowired Decree decree, @Autowired EntityManager entities, @Autowired JdbcTemplate sql) {
            String count = "SELECT count(*) FROM item WHERE id > 1";
            entities.persist(new Item(2, "tea"));
            decree.block().isolation("serializable").runOnce("key", tx -> {
                tx.add("events", 1);
                return sql.update("INSERT INTO item (id) SELECT id + 1 FROM item WHERE id = 2");
            });
            assertThat(sql.queryForObject(count, int.class)).isEqualTo(2);
            assertThat(decree.simulation().committed()).hasSize(1);
            TestTransaction.end();
            assertThat(sql.queryForObject(count, int.class)).isZero();
        }
    }
}
