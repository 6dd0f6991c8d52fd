package io.github.decreetx.jmstests;

import static org.awaitility.Awaitility.await;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.sun.net.httpserver.HttpServer;
import io.github.decreetx.Decree;
import io.github.decreetx.spring.DecreeAutoConfiguration;
import io.github.decreetx.spring.DecreeXaAutoConfiguration;
import jakarta.jms.ConnectionFactory;
import jakarta.jms.MessageListener;
import java.net.InetSocketAddress;
import java.time.Duration;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.activemq.ActiveMQConnectionFactory;
import org.apache.activemq.broker.BrokerService;
import org.junit.jupiter.api.Test;
import org.springframework.boot.autoconfigure.AutoConfigurations;
import org.springframework.boot.test.context.runner.ApplicationContextRunner;
import org.springframework.context.ApplicationContext;
import org.springframework.jms.core.JmsTemplate;
import org.springframework.jms.listener.DefaultMessageListenerContainer;
import org.springframework.transaction.TransactionExecution;
import org.springframework.transaction.TransactionExecutionListener;
import org.springframework.transaction.jta.JtaTransactionManager;
import org.springframework.transaction.support.TransactionTemplate;

/** Runs a listener without XA on ActiveMQ Classic while decree is down. jms_cluster_test.go does that with XA on Artemis. */
class OutageJmsTest {
    @Test
    void listenerWithoutXaLeavesItsMessageInTheQueue() throws Exception {
        HttpServer down = HttpServer.create(new InetSocketAddress("127.0.0.1", 0), 0);
        down.createContext("/", exchange -> {
            exchange.sendResponseHeaders(502, -1);
            exchange.close();
        });
        down.start();
        var broker = new BrokerService();
        broker.setBrokerName("outage");
        broker.setPersistent(false);
        broker.setUseJmx(false);
        broker.start();
        try {
            new ApplicationContextRunner().withPropertyValues("decree.endpoints=127.0.0.1:" + down.getAddress().getPort(), "decree.patience=1s")
                    .withPropertyValues("decree.included-connection-factories=*")
                    .withConfiguration(AutoConfigurations.of(DecreeAutoConfiguration.class, DecreeXaAutoConfiguration.class))
                    .withBean(ConnectionFactory.class, () -> new ActiveMQConnectionFactory("vm://outage?create=false")).run(this::listen);
        } finally {
            broker.stop();
            down.stop(0);
        }
    }

    private void listen(ApplicationContext beans) {
        var manager = beans.getBean(JtaTransactionManager.class);
        var deliveries = new AtomicInteger();
        var idlePolls = new AtomicInteger();
        manager.addListener(new TransactionExecutionListener() {
            @Override
            public void afterCommit(TransactionExecution transaction, Throwable failure) {
                idlePolls.addAndGet(Math.min(deliveries.get(), 1));
            }
        });
        var container = new DefaultMessageListenerContainer();
        container.setConnectionFactory(beans.getBean(ConnectionFactory.class));
        container.setTransactionManager(manager);
        container.setDestinationName("orders");
        container.setMessageListener((MessageListener) message -> {
            deliveries.incrementAndGet();
            beans.getBean(Decree.class).current().txid();
        });
        beans.getAutowireCapableBeanFactory().initializeBean(container, "listener");
        var jms = new JmsTemplate(beans.getBean(ConnectionFactory.class));
        jms.setReceiveTimeout(120_000);
        jms.convertAndSend("orders", "tea");
        container.start();
        try {
            await().atMost(Duration.ofMinutes(2)).until(() -> idlePolls.get() > 8 || deliveries.get() > 2);
        } finally {
            container.shutdown();
        }
        assertTrue(deliveries.get() <= 2, deliveries + " deliveries");
        // The application's own receive is not paused.
        assertEquals("tea", new TransactionTemplate(manager).execute(status -> jms.receiveAndConvert("orders")));
    }
}
