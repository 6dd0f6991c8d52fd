package io.github.decreetx.tests.xa;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.catchThrowable;

import io.github.decreetx.Decree;
import io.github.decreetx.XaParticipant.Kind;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.logging.Level;
import java.util.logging.Logger;
import javax.transaction.xa.XAResource;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

/** Checks which listeners pause while decree is down. jms_cluster_test.go does that with a real broker. */
class ListenerIT {
    private final FaultyResource broker = new FaultyResource();
    private final FaultyResource rows = new FaultyResource();
    private final Logger library = Logger.getLogger(Decree.class.getName());
    private final List<String> logged = new CopyOnWriteArrayList<>();
    private Decree decree;

    @BeforeEach
    void recordLog() {
        library.setLevel(Level.INFO);
        library.setFilter(entry -> logged.add(entry.getMessage()));
    }

    @AfterEach
    void restoreLog() {
        library.setLevel(null);
        library.setFilter(null);
    }

    /** Handles one message with the other resources, and returns "paused", "committed" or "rolled back". */
    private String listen(String queue, boolean fails, XAResource... others) throws Exception {
        var manager = decree.transactionManager();
        manager.begin();
        manager.getTransaction().enlistResource(broker);
        if (decree.receiveForListener(queue, () -> "message") == null) {
            manager.commit();
            return "paused";
        }
        for (XAResource other : others) {
            manager.getTransaction().enlistResource(other);
        }
        if (fails) {
            manager.setRollbackOnly();
        }
        return catchThrowable(manager::commit) == null ? "committed" : "rolled back";
    }

    @Test
    void onlyAListenerThatNeedsDecreePausesWhileItIsDown() throws Exception {
        try (Link link = new Link()) {
            link.losesRequests = ".*";
            decree = link.client().patience(Duration.ofSeconds(15)).build();
            broker.declare(decree, Cluster.register("broker", Map.of()), Kind.MESSAGES);
            rows.declare(decree, Cluster.registerUnmarked("rows"), Kind.DATABASE);
            assertThat(listen("orders", false, rows)).isEqualTo("rolled back");
            assertThat(listen("orders", false, rows)).isEqualTo("paused");
            assertThat(listen("relay", true)).isEqualTo("rolled back");
            assertThat(listen("relay", false)).isEqualTo("committed");

            link.losesRequests = "";
            Cluster.eventually(() -> assertThat(listen("orders", false, rows)).isEqualTo("committed"));
            assertThat(listen("invoices", false, rows)).isEqualTo("committed");
            assertThat(listen("invoices", true, rows)).isEqualTo("rolled back");
            assertThat(listen("invoices", false, rows)).isEqualTo("committed");
            assertThat(logged).filteredOn(line -> line.startsWith("The listener")).containsExactly(
                    "The listener of orders is paused until its transactions can commit through decree",
                    "The listener of orders receives messages again");

            link.losesRequests = ".*"; // This listener pauses without a failure of its own.
            Cluster.eventually(() -> assertThat(listen("invoices", false)).isEqualTo("paused"));
            assertThat(listen("relay", false)).isEqualTo("committed");
            link.losesRequests = "";
            decree.close();
        }
    }
}
