package io.github.decreetx.jmstests;

import static org.awaitility.Awaitility.await;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import io.github.decreetx.DecreeTransactionManager;
import jakarta.jms.ConnectionFactory;
import jakarta.jms.JMSContext;
import jakarta.jms.JMSException;
import jakarta.jms.Message;
import jakarta.jms.MessageProducer;
import jakarta.jms.Session;
import java.sql.SQLException;
import java.time.Duration;
import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jms.core.JmsTemplate;

@SpringBootTest(classes = JmsRules.Application.class, properties = {
    "decree.xa.connection-factories.broker.bean=jmsConnectionFactory", "decree.xa.data-sources.stock.bean=dataSource"})
class XaJmsTest extends JmsRules {
    @Autowired DecreeTransactionManager manager;
    @Autowired JdbcTemplate sql;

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
        manager.setTransactionTimeout(2);
        manager.begin();
        try (var broker = factory.createConnection(); var database = sql.getDataSource().getConnection()) {
            Session session = broker.createSession();
            MessageProducer producer = session.createProducer(session.createQueue("late"));
            Message message = session.createTextMessage("tea");
            var insert = database.prepareStatement("INSERT INTO late VALUES (1)");
            await().atMost(Duration.ofMinutes(2)).untilAsserted(() -> {
                assertThrows(JMSException.class, () -> producer.send(message));
                assertThrows(SQLException.class, insert::execute);
            });
        } finally {
            manager.setTransactionTimeout(0);
            manager.rollback();
        }
        assertEmpty("late");
        assertEquals(0, sql.queryForObject("SELECT count(*) FROM late", Integer.class));
    }
}
