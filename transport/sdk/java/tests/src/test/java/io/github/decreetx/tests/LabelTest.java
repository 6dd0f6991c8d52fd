package io.github.decreetx.tests;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.github.decreetx.RejectedException;
import io.github.decreetx.Result;
import org.junit.jupiter.api.Test;

class LabelTest {
    private static final JdbcStack STACK = new JdbcStack(Clients.builder().build());

    private final long id = Rows.newId();

    private Result<Object> insert(String label, String... databases) throws Exception {
        return STACK.decree().block().run(tx -> {
            for (String database : databases) {
                STACK.insert(database, id, "tea");
            }
            tx.label(label, id);
            return null;
        });
    }

    @Test
    void labelledTransactionInOneDatabaseStaysLocal() throws Exception {
        assertThat(insert("order", "orders").txid()).isNull();
        assertThat(Rows.where(id)).isEqualTo("orders");
    }

    /** The second run would wait for the locks of branches that were left prepared. */
    @Test
    void invalidLabelRollsBackThePreparedBranches() throws Exception {
        assertThatThrownBy(() -> insert("order number", "orders", "billing")).hasMessageContaining("order number")
                .isInstanceOfSatisfying(RejectedException.class, e -> assertThat(e.reason()).isEqualTo("INVALID_REQUEST"));
        assertThat(insert("order", "orders", "billing").txid()).isNotNull();
        assertThat(Rows.where(id)).isEqualTo("orders billing");
    }
}
