package io.github.decreetx.jmstests;

import static org.junit.jupiter.api.Assertions.assertDoesNotThrow;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import io.github.decreetx.Decree;
import io.github.decreetx.DecreeTransactionManager;
import jakarta.jms.ConnectionFactory;
import jakarta.jms.Message;
import jakarta.jms.MessageListener;
import jakarta.transaction.Synchronization;
import java.io.IOException;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.context.ApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.jms.annotation.JmsListener;
import org.springframework.jms.annotation.JmsListenerConfigurer;
import org.springframework.jms.config.DefaultJmsListenerContainerFactory;
import org.springframework.jms.config.SimpleJmsListenerEndpoint;
import org.springframework.jms.core.JmsTemplate;
import org.springframework.jms.listener.DefaultMessageListenerContainer;
import org.springframework.test.annotation.DirtiesContext;
import org.springframework.test.context.TestPropertySource;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.jta.JtaTransactionManager;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.transaction.support.TransactionTemplate;
import org.springframework.util.Assert;

/** These tests must pass both with and without XA. */
@DirtiesContext
@TestPropertySource(properties = {"decree.test-mode=true", "spring.artemis.mode=embedded", "spring.jms.template.receive-timeout=2m"})
abstract class JmsRules {
    @Autowired ApplicationContext beans;
    @Autowired ConnectionFactory factory;
    @Autowired JmsTemplate jms;
    @Autowired TransactionTemplate transaction;
    @Autowired Decree decree;

    @EnableAutoConfiguration
    static class Application {
        @Bean
        DefaultJmsListenerContainerFactory withoutManager(ConnectionFactory factory) {
            var listeners = new DefaultJmsListenerContainerFactory();
            listeners.setConnectionFactory(factory);
            return listeners;
        }

        @Bean
        DefaultJmsListenerContainerFactory withManager(ConnectionFactory factory, JtaTransactionManager manager) {
            var listeners = withoutManager(factory);
            listeners.setTransactionManager(manager);
            return listeners;
        }

        @Bean
        JmsListenerConfigurer cachingFactory(ConnectionFactory factory, JtaTransactionManager manager, Listener listener) {
            var listeners = withoutManager(factory);
            listeners.setTransactionManager(manager);
            listeners.setCacheLevel(DefaultMessageListenerContainer.CACHE_CONSUMER);
            var endpoint = new SimpleJmsListenerEndpoint();
            endpoint.setId("caching");
            endpoint.setDestination("caching");
            endpoint.setMessageListener(listener::handle);
            return registrar -> registrar.registerEndpoint(endpoint, listeners);
        }

        @Bean
        DefaultMessageListenerContainer container(ConnectionFactory factory, JtaTransactionManager manager, Listener listener) {
            var container = new DefaultMessageListenerContainer();
            container.setConnectionFactory(factory);
            container.setTransactionManager(manager);
            container.setDestinationName("container");
            container.setMessageListener((MessageListener) listener::handle);
            return container;
        }

        @Bean
        Listener listener() {
            return new Listener();
        }
    }

    /** Replies with the number of the delivery. The first delivery throws an exception, and the second fails at its commit. */
    static class Listener {
        private final Map<String, Integer> deliveries = new ConcurrentHashMap<>();
        @Autowired JmsTemplate jms;
        @Autowired DecreeTransactionManager manager;

        @JmsListener(destination = "flush", containerFactory = "withManager")
        public void flush(String replyTo) {
            int delivery = deliveries.merge(replyTo, 1, Integer::sum);
            sendInFlush(replyTo, delivery > 1);
        }

        /** Sends from the JTA callback in which Hibernate runs PostPersist methods. */
        public Void sendInFlush(String queue, boolean commits) {
            manager.registerInterposedSynchronization(new Synchronization() {
                @Override
                public void beforeCompletion() {
                    jms.convertAndSend(queue, commits ? "committed" : "aborted");
                    Assert.state(commits, "a constraint is violated");
                }

                @Override
                public void afterCompletion(int status) {}
            });
            return null;
        }

        @JmsListener(destination = "boot")
        @JmsListener(destination = "withoutManager", containerFactory = "withoutManager")
        @Transactional
        public void handle(Message message) {
            String replyTo = assertDoesNotThrow(() -> message.getBody(String.class));
            int delivery = deliveries.merge(replyTo, 1, Integer::sum);
            jms.convertAndSend(replyTo, "delivery " + delivery);
            Assert.state(delivery > 1, "try again");
            if (delivery == 2) {
                manager.setRollbackOnly();
            }
        }
    }

    void assertEmpty(String queue) {
        jms.convertAndSend(queue, "end");
        assertEquals("end", jms.receiveAndConvert(queue));
    }

    @ParameterizedTest
    @ValueSource(strings = {"boot", "withoutManager", "caching", "container"})
    void listenerGetsMessageAgainAfterRollback(String queue) {
        jms.convertAndSend(queue, queue + "Reply");
        assertEquals("delivery 3", jms.receiveAndConvert(queue + "Reply"));
    }

    @Test
    void templateSendsOnlyFromTransactionsThatCommit() {
        var template = new JmsTemplate(factory);
        transaction.executeWithoutResult(outer -> {
            template.convertAndSend("nested", "before");
            var inner = new TransactionTemplate(transaction.getTransactionManager());
            inner.setPropagationBehavior(TransactionDefinition.PROPAGATION_REQUIRES_NEW);
            inner.executeWithoutResult(status -> template.convertAndSend("nested", "inner"));
            template.convertAndSend("nested", "after");
            outer.setRollbackOnly();
        });
        assertEquals("inner", jms.receiveAndConvert("nested"));
        assertEmpty("nested");
    }

    @Test
    void rollbackReturnsReceivedMessage() {
        jms.convertAndSend("received", "tea");
        transaction.executeWithoutResult(status -> {
            assertEquals("tea", jms.receiveAndConvert("received"));
            status.setRollbackOnly();
        });
        assertEquals("tea", transaction.execute(status -> jms.receiveAndConvert("received")));
        assertEmpty("received");
    }

    @Test
    void blockSendsOnlyIfItCommits() {
        assertThrows(IOException.class, () -> decree.block().run(tx -> {
            jms.convertAndSend("block", "aborted");
            throw new IOException("sold out");
        }));
        decree.block().run(tx -> {
            jms.convertAndSend("block", "committed");
            return null;
        });
        assertEquals("committed", jms.receiveAndConvert("block"));
    }

    @Test
    void sendDuringLastFlushFollowsOutcome() {
        Listener listener = beans.getBean(Listener.class);
        assertThrows(RuntimeException.class, () -> transaction.execute(status -> listener.sendInFlush("flushed", false)));
        assertThrows(RuntimeException.class, () -> decree.block().run(tx -> listener.sendInFlush("flushed", false)));
        transaction.execute(status -> listener.sendInFlush("flushed", true));
        decree.block().run(tx -> listener.sendInFlush("flushed", true));
        jms.convertAndSend("flush", "flushed");
        for (int i = 0; i < 3; i++) {
            assertEquals("committed", jms.receiveAndConvert("flushed"));
        }
        assertEquals(Map.of(), TransactionSynchronizationManager.getResourceMap());
    }

    @Test
    void rollbackUndoesForwardedBatch() {
        jms.convertAndSend("batch", "tea");
        jms.convertAndSend("batch", "milk");
        transaction.executeWithoutResult(status -> {
            jms.convertAndSend("forwarded", jms.receiveAndConvert("batch"));
            jms.convertAndSend("forwarded", jms.receiveAndConvert("batch"));
            status.setRollbackOnly();
        });
        assertEmpty("forwarded");
    }

    @Test
    void afterCommitCallbackCanSend() {
        transaction.executeWithoutResult(status -> TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
            @Override
            public void afterCommit() {
                jms.convertAndSend("callback", "tea");
            }
        }));
        assertEquals("tea", jms.receiveAndConvert("callback"));
    }
}
