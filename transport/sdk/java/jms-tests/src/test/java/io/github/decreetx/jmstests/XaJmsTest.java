package io.github.decreetx.jmstests;

import static org.awaitility.Awaitility.await;
import static org.junit.jupiter.api.Assertions.assertDoesNotThrow;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;

import io.github.decreetx.DecreeTransactionManager;
import jakarta.jms.ConnectionFactory;
import jakarta.jms.JMSContext;
import jakarta.jms.Message;
import jakarta.jms.MessageProducer;
import jakarta.jms.Session;
import jakarta.jms.XASession;
import jakarta.transaction.Synchronization;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.List;
import javax.transaction.xa.XAResource;
import javax.transaction.xa.Xid;
import org.apache.activemq.artemis.core.server.ServerSession;
import org.apache.activemq.artemis.core.server.embedded.EmbeddedActiveMQ;
import org.apache.activemq.artemis.core.transaction.impl.XidImpl;
import org.junit.jupiter.api.MethodOrderer;
import org.junit.jupiter.api.Order;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestMethodOrder;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jms.core.JmsTemplate;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.UnexpectedRollbackException;
import org.springframework.transaction.support.TransactionTemplate;

@SpringBootTest(classes = JmsRules.Application.class, properties = {
    "decree.xa.connection-factories.broker.bean=jmsConnectionFactory", "decree.xa.data-sources.stock.bean=dataSource"})
@TestMethodOrder(MethodOrderer.OrderAnnotation.class)
class XaJmsTest extends JmsRules {
    @Autowired DecreeTransactionManager manager;
    @Autowired JdbcTemplate sql;
    @Autowired EmbeddedActiveMQ artemis;

    /** Returns the broker's side of the only session that has a consumer on the queue. */
    private ServerSession sessionOf(String queue) {
        return artemis.getActiveMQServer().getSessions().stream().filter(session -> session.getServerConsumers().stream()
                .anyMatch(consumer -> consumer.getQueue().getName().toString().equals(queue))).findAny().orElseThrow();
    }

    @ParameterizedTest
    @ValueSource(booleans = {false, true})
    void poolDiscardsSessionOnlyIfItsBranchIsPrepared(boolean prepared) throws Exception {
        manager.begin();
        ServerSession remote;
        Xid other = new XidImpl("branch".getBytes(), 1, "other".getBytes());
        try (var connection = factory.createConnection()) {
            XASession session = (XASession) connection.createSession();
            session.createConsumer(session.createQueue("pooled"));
            remote = sessionOf("pooled");
            XAResource resource = session.getXAResource();
            // Test mode has no recovery, so this leaves a branch prepared just before the pool takes the session back.
            manager.registerInterposedSynchronization(new Synchronization() {
                @Override
                public void beforeCompletion() {}

                @Override
                public void afterCompletion(int status) {
                    if (prepared) {
                        assertDoesNotThrow(() -> {
                            resource.start(other, XAResource.TMNOFLAGS);
                            resource.end(other, XAResource.TMSUCCESS);
                            resource.prepare(other);
                        });
                    }
                }
            });
        } finally {
            manager.commit();
        }
        assertEquals(prepared, remote.isClosed());
        assertEquals(prepared, artemis.getActiveMQServer().getResourceManager().getPreparedTransactions().contains(other));
    }

    @Test
    void connectionWritesOnlyInItsOwnTransaction() throws Exception {
        sql.execute("CREATE TABLE owned (id int)");
        try (var early = sql.getDataSource().getConnection(); var insert = early.prepareStatement("INSERT INTO owned VALUES (1)")) {
            assertThrows(UnexpectedRollbackException.class, () -> transaction.execute(status -> assertThrows(SQLException.class, insert::execute)));
            insert.execute();
        }
        var inner = new TransactionTemplate(transaction.getTransactionManager());
        inner.setPropagationBehavior(TransactionDefinition.PROPAGATION_REQUIRES_NEW);
        transaction.execute(outer -> sql.execute((Connection connection) -> {
            var insert = connection.prepareStatement("INSERT INTO owned VALUES (2)");
            inner.execute(status -> assertDoesNotThrow(() -> connection.prepareStatement("SELECT id FROM owned").execute()));
            assertThrows(UnexpectedRollbackException.class, () -> inner.execute(status -> assertThrows(SQLException.class, insert::execute)));
            return insert.execute();
        }));
        assertEquals(List.of(1, 2), sql.queryForList("SELECT id FROM owned ORDER BY id", Integer.class));
    }

    @Test
    @Order(Integer.MAX_VALUE)
    void closedFactoryRefusesConnections() throws Exception {
        ((AutoCloseable) factory).close();
        assertThrows(jakarta.jms.IllegalStateException.class, factory::createConnection);
    }

    @Test
    void contextJoinsTransaction() {
        transaction.executeWithoutResult(status -> {
            try (JMSContext context = factory.createContext()) {
                context.createProducer().send(context.createQueue("context"), "tea");
            }
            status.setRollbackOnly();
        });
        assertEmpty("context");
    }

    @Test
    void excludedFactorySendsAtOnce() {
        transaction.executeWithoutResult(status -> {
            new JmsTemplate(beans.getBean("nonXaJmsConnectionFactory", ConnectionFactory.class)).convertAndSend("excluded", "tea");
            status.setRollbackOnly();
        });
        assertEquals("tea", jms.receiveAndConvert("excluded"));
    }

    @Test
    void nothingIsWrittenAfterTimeout() throws Exception {
        sql.execute("CREATE TABLE late (id int)");
        manager.setTransactionTimeout(15);
        manager.begin();
        try (var broker = factory.createConnection(); var database = sql.getDataSource().getConnection()) {
            Session session = broker.createSession();
            MessageProducer producer = session.createProducer(session.createQueue("late"));
            Message message = session.createTextMessage("tea");
            var insert = database.prepareStatement("INSERT INTO late VALUES (1)");
            producer.send(message);
            session.createConsumer(session.createQueue("late"));
            Xid branch = sessionOf("late").getCurrentTransaction().getXid();
            await().pollInSameThread().atMost(Duration.ofMinutes(2)).untilAsserted(() -> {
                assertThrows(SQLException.class, insert::execute);
                assertNull(artemis.getActiveMQServer().getResourceManager().getTransaction(branch));
            });
            producer.send(message);
        } finally {
            manager.setTransactionTimeout(0);
            manager.rollback();
        }
        transaction.executeWithoutResult(status -> jms.convertAndSend("late", "next")); // It may reuse the session.
        assertEquals("next", jms.receiveAndConvert("late"));
        assertEmpty("late");
        assertEquals(0, sql.queryForObject("SELECT count(*) FROM late", Integer.class));
    }
}
