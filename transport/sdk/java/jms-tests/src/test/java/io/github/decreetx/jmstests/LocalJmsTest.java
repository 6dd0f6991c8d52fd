package io.github.decreetx.jmstests;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;
import static org.assertj.core.api.Assertions.catchThrowable;
import static org.junit.jupiter.api.Assertions.assertDoesNotThrow;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertInstanceOf;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.zaxxer.hikari.HikariDataSource;
import io.github.decreetx.Block;
import io.github.decreetx.Decree;
import io.github.decreetx.RefusedException;
import io.github.decreetx.XaParticipant;
import io.github.decreetx.spring.DecreeAutoConfiguration;
import io.github.decreetx.spring.DecreeXaAutoConfiguration;
import jakarta.jms.Connection;
import jakarta.jms.ConnectionFactory;
import jakarta.jms.JMSException;
import jakarta.jms.Message;
import jakarta.jms.MessageListener;
import jakarta.jms.QueueRequestor;
import jakarta.jms.QueueSession;
import jakarta.jms.Session;
import jakarta.jms.TextMessage;
import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import javax.sql.DataSource;
import org.apache.activemq.ActiveMQXAConnectionFactory;
import org.apache.activemq.artemis.core.server.embedded.EmbeddedActiveMQ;
import org.apache.activemq.artemis.core.settings.impl.AddressFullMessagePolicy;
import org.apache.activemq.artemis.core.settings.impl.AddressSettings;
import org.apache.activemq.artemis.jms.client.ActiveMQConnectionFactory;
import org.apache.activemq.artemis.jms.client.ActiveMQSession;
import org.apache.activemq.broker.BrokerService;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.aop.target.SingletonTargetSource;
import org.springframework.boot.autoconfigure.AutoConfigurations;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.boot.test.context.runner.ApplicationContextRunner;
import org.springframework.context.ApplicationContext;
import org.springframework.jms.UncategorizedJmsException;
import org.springframework.jms.annotation.JmsListenerAnnotationBeanPostProcessor;
import org.springframework.jms.annotation.JmsListenerConfigurer;
import org.springframework.jms.config.DefaultJmsListenerContainerFactory;
import org.springframework.jms.config.JmsListenerConfigUtils;
import org.springframework.jms.config.JmsListenerEndpointRegistry;
import org.springframework.jms.config.SimpleJmsListenerEndpoint;
import org.springframework.jms.connection.CachingConnectionFactory;
import org.springframework.jms.connection.DelegatingConnectionFactory;
import org.springframework.jms.connection.SingleConnectionFactory;
import org.springframework.jms.connection.SynchedLocalTransactionFailedException;
import org.springframework.jms.core.JmsTemplate;
import org.springframework.jms.listener.DefaultMessageListenerContainer;
import org.springframework.transaction.TransactionDefinition;
import org.springframework.transaction.jta.JtaTransactionManager;
import org.springframework.transaction.support.TransactionTemplate;
import org.springframework.util.Assert;
import org.springframework.util.ClassUtils;

@SpringBootTest(classes = JmsRules.Application.class, properties = {
    "decree.participants.orders=dataSource", "decree.excluded-connection-factories=excluded"})
class LocalJmsTest extends JmsRules {
    private static final String CLASSIC_URL = "vm://localhost?create=false";

    private final List<DefaultMessageListenerContainer> containers = new ArrayList<>();
    private BrokerService classic;

    private <T> T initialize(String name, T bean) {
        beans.getAutowireCapableBeanFactory().initializeBean(bean, name);
        return bean;
    }

    private DefaultMessageListenerContainer listen(ConnectionFactory source, String queue, MessageListener listener) {
        var container = new DefaultMessageListenerContainer();
        container.setConnectionFactory(source);
        container.setTransactionManager(transaction.getTransactionManager());
        container.setDestinationName(queue);
        container.setReceiveTimeout(100);
        container.setMessageListener(listener);
        containers.add(initialize(queue, container));
        container.start();
        return container;
    }

    @AfterEach
    void stopListenersAndBroker() throws Exception {
        containers.forEach(DefaultMessageListenerContainer::shutdown);
        if (classic != null) {
            classic.stop();
        }
    }

    private ConnectionFactory provider() {
        return ((CachingConnectionFactory) factory).getTargetConnectionFactory();
    }

    private Object ask() {
        jms.convertAndSend("question", "tea?");
        return jms.receiveAndConvert("answer");
    }

    @Test
    void transactionCanWaitForReply() {
        listen(provider(), "question", message -> jms.convertAndSend("answer", "yes"));
        assertEquals("yes yes", transaction.execute(status -> ask() + " " + ask()));

        var deliveries = new AtomicInteger();
        listen(factory, "asking", message -> {
            jms.convertAndSend("asked", ask() + " " + deliveries.incrementAndGet());
            Assert.state(deliveries.get() > 1, "try again");
        });
        jms.convertAndSend("asking", "tea");
        assertEquals("yes 2", jms.receiveAndConvert("asked"));
    }

    @Test
    void transactionCanDiscardOldRepliesBeforeItAsks() {
        listen(provider(), "price", message -> jms.convertAndSend("quote", "new"));
        jms.convertAndSend("quote", "old");
        var immediate = new JmsTemplate(factory);
        immediate.setReceiveTimeout(JmsTemplate.RECEIVE_TIMEOUT_NO_WAIT);
        transaction.executeWithoutResult(status -> {
            assertEquals("old", jms.receiveAndConvert("quote"));
            assertNull(immediate.receive("quote"));
            for (int i = 0; i < 2; i++) {
                jms.convertAndSend("price", "tea?");
                assertEquals("new", jms.receiveAndConvert("quote"));
            }
        });
    }

    @Test
    void callbackCanOpenItsConsumerBeforeItAsks() {
        listen(provider(), "order", message -> jms.convertAndSend("receipt", "paid"));
        assertEquals("paid", transaction.execute(status -> jms.execute(session -> {
            try (var consumer = session.createConsumer(session.createQueue("receipt"))) {
                session.createProducer(session.createQueue("order")).send(session.createTextMessage("tea"));
                return consumer.receive(jms.getReceiveTimeout()).getBody(String.class);
            }
        }, true)));
    }

    private JmsTemplate startClassic() throws Exception {
        classic = new BrokerService();
        classic.setPersistent(false);
        classic.setUseJmx(false);
        classic.start();
        var template = new JmsTemplate(initialize("classic", new org.apache.activemq.ActiveMQConnectionFactory(CLASSIC_URL)));
        template.setReceiveTimeout(jms.getReceiveTimeout());
        return template;
    }

    @Test
    void classicReceivesTwiceFromOneQueue() throws Exception {
        var template = startClassic();
        template.convertAndSend("batch", "tea");
        template.convertAndSend("batch", "milk");
        transaction.executeWithoutResult(status -> {
            assertEquals("tea", template.receiveAndConvert("batch"));
            assertEquals("milk", template.receiveAndConvert("batch"));
            status.setRollbackOnly();
        });
        assertEquals(Set.of("tea", "milk"), Set.of(template.receiveAndConvert("batch"), template.receiveAndConvert("batch")));
    }

    @Test
    void classicConsumerAcceptsListener() throws Exception {
        var template = startClassic();
        template.convertAndSend("pushed", "tea");
        assertEquals("tea", transaction.execute(status -> template.execute(session -> {
            var received = new CompletableFuture<Message>();
            session.createConsumer(session.createQueue("pushed")).setMessageListener(received::complete);
            return ((TextMessage) received.orTimeout(2, TimeUnit.MINUTES).join()).getText();
        }, true)));
    }

    @Test
    void requestorCanCloseItsSessionAndDeleteItsQueue() throws Exception {
        var template = startClassic();
        listen(template.getConnectionFactory(), "echo", message -> template.execute(session -> {
            session.createProducer(message.getJMSReplyTo()).send(message);
            return null;
        }));
        transaction.executeWithoutResult(status -> template.convertAndSend("echoed", template.<String>execute(session -> {
            var requestor = new QueueRequestor((QueueSession) session, session.createQueue("echo"));
            var reply = (TextMessage) requestor.request(session.createTextMessage("tea"));
            requestor.close();
            return reply.getText();
        }, true)));
        assertEquals("tea", template.receiveAndConvert("echoed"));
    }

    @Test
    void unwrappedResourceEnlistsAfterItsBrokerRestarts() throws Exception {
        var source = new ActiveMQXAConnectionFactory(CLASSIC_URL);
        try (var client = Decree.builder().testMode(true).build()) {
            client.xaParticipant("broker", XaParticipant.Kind.MESSAGES, () -> {
                var recovery = source.createXAConnection();
                return new XaParticipant.Connection(recovery.createXASession().getXAResource(), recovery::close);
            });
            for (int i = 0; i < 2; i++) {
                startClassic();
                try (var connection = source.createXAConnection()) {
                    client.transactionManager().begin();
                    assertTrue(client.transactionManager().getTransaction().enlistResource(connection.createXASession().getXAResource()));
                    client.transactionManager().commit();
                }
                classic.stop();
            }
        }
    }

    @Test
    void sessionKeepsTheClassOfItsProvider() {
        var template = new JmsTemplate(initialize("uncached", provider()));
        for (String outcome : List.of("aborted", "committed")) {
            transaction.executeWithoutResult(status -> {
                template.send("cast", session -> {
                    assertFalse(((ActiveMQSession) session).getCoreSession().isClosed());
                    return session.createTextMessage(outcome);
                });
                if (outcome.equals("aborted")) {
                    status.setRollbackOnly();
                }
            });
        }
        assertEquals("committed", jms.receiveAndConvert("cast"));
    }

    /** Its final method would find a null field in a subclass that forwards to it. */
    public static class FinalMethodSession extends ActiveMQSession {
        FinalMethodSession(ActiveMQSession session) throws JMSException {
            super(new ActiveMQConnectionFactory(), session.getConnection(), true, false, Session.SESSION_TRANSACTED, false, false,
                    session.getCoreSession(), TYPE_GENERIC_SESSION);
        }

        @Override
        public final TextMessage createTextMessage(String text) throws JMSException {
            return super.createTextMessage(text);
        }
    }

    @Test
    void sessionWithFinalMethodsWorks() {
        var template = new JmsTemplate(initialize("final", new SingleConnectionFactory(provider()) {
            @Override
            protected Session getSession(Connection connection, Integer mode) throws JMSException {
                return new FinalMethodSession((ActiveMQSession) connection.createSession(true, mode));
            }
        }));
        transaction.executeWithoutResult(status -> template.convertAndSend("final", "tea"));
        assertEquals("tea", jms.receiveAndConvert("final"));
    }

    @Test
    void transactedTemplateNeverSendsEarly() {
        var template = new JmsTemplate(factory);
        template.setSessionTransacted(true);
        jms.convertAndSend("unrelated", "tea");
        transaction.executeWithoutResult(status -> {
            template.convertAndSend("early", "tea");
            template.receive("unrelated");
            status.setRollbackOnly();
        });
        assertEmpty("early");
    }

    @Test
    void providerWithoutTransactionsUsesOrdinarySessions() {
        ConnectionFactory refusing = initialize("refusing", new SingleConnectionFactory(provider()) {
            @Override
            protected Session getSession(Connection connection, Integer mode) throws JMSException {
                if (mode == Session.SESSION_TRANSACTED) {
                    throw new JMSException("SQSSession does not support transacted");
                }
                return null;
            }
        });
        var template = new JmsTemplate(refusing);
        listen(refusing, "ordinary", message -> template.convertAndSend("ordinaryReply", "yes"));
        transaction.executeWithoutResult(status -> template.convertAndSend("ordinary", "tea"));
        assertEquals("yes", jms.receiveAndConvert("ordinaryReply"));
    }

    @Test
    void listenerOfExcludedFactoryIsUnchanged() {
        var target = new SingleConnectionFactory(provider());
        var excluded = initialize("excluded", new CachingConnectionFactory(target));
        assertFalse(listen(excluded, "idle", message -> { }).isSessionTransacted());
        assertFalse(listen(target, "idle", message -> { }).isSessionTransacted());
    }

    /** Starts a second application on the same broker. It is not in test mode, which would include every bean. */
    private static ApplicationContextRunner application(String... properties) {
        return new ApplicationContextRunner().withPropertyValues("decree.request-timeout=2m").withPropertyValues(properties)
                .withConfiguration(AutoConfigurations.of(DecreeAutoConfiguration.class, DecreeXaAutoConfiguration.class));
    }

    private static void inTransaction(ApplicationContext context, boolean commits, Runnable work) {
        new TransactionTemplate(context.getBean(JtaTransactionManager.class)).executeWithoutResult(status -> {
            work.run();
            if (!commits) {
                status.setRollbackOnly();
            }
        });
    }

    private ConnectionFactory newFactory() {
        var own = new DelegatingConnectionFactory();
        own.setTargetConnectionFactory(provider());
        return own;
    }

    @ParameterizedTest
    @CsvSource({"true, neither", "true, included", "true, excluded", "false, neither", "false, included", "false, excluded"})
    void factoryStopsTheStartUntilAListHasIt(boolean isBean, String list) {
        ConnectionFactory own = newFactory();
        var setup = application("decree." + list + "-connection-factories=mail");
        setup = isBean ? setup.withBean("mail", ConnectionFactory.class, () -> own) : setup;
        setup.withBean(isBean ? "template" : "mail", JmsTemplate.class, () -> new JmsTemplate(own)).run(context -> {
            if (list.equals("neither")) {
                assertThat(context).getFailure().hasMessageContainingAll("decree.xa.connection-factories.NAME.bean=mail\n",
                        "decree.included-connection-factories=mail\n", "decree.excluded-connection-factories=mail");
            } else {
                inTransaction(context, false, () -> context.getBean(JmsTemplate.class).convertAndSend("mail", "tea"));
            }
        });
        if (list.equals("excluded")) {
            assertEquals("tea", jms.receiveAndConvert("mail"));
        }
        assertEmpty("mail");
    }

    record Notifier(JmsTemplate template) {}

    @Test
    void templateInABeansFieldStopsTheStart() {
        application().withBean("notifier", Notifier.class, () -> new Notifier(new JmsTemplate(newFactory())))
                .run(context -> assertThat(context).getFailure().hasMessageContaining("decree.included-connection-factories=notifier\n"));
    }

    @ParameterizedTest
    @CsvSource({"true, true", "true, false", "false, true", "false, false"})
    void ownSessionOnAnIncludedFactorySendsOnlyOutsideTransactions(boolean caching, boolean simplifiedApi) {
        var own = caching ? factory : (ConnectionFactory) beans.getAutowireCapableBeanFactory().initializeBean(provider(), "direct");
        Executable send = () -> {
            if (simplifiedApi) {
                try (var context = own.createContext()) {
                    context.createProducer().send(context.createQueue("direct"), "tea");
                }
            } else {
                try (Connection connection = own.createConnection(); Session session = connection.createSession(false, Session.AUTO_ACKNOWLEDGE)) {
                    session.createProducer(session.createQueue("direct")).send(session.createTextMessage("tea"));
                }
            }
        };
        inTransaction(beans, false, () -> assertThrows(RefusedException.class, send));
        assertDoesNotThrow(send);
        assertEquals("tea", jms.receiveAndConvert("direct"));
        assertEmpty("direct");
    }

    @Test
    void unlistedFactoryThatAppearsLaterRefusesOnlyMessagesInTransactions() {
        application().run(context -> {
            var template = new JmsTemplate((ConnectionFactory) context.getAutowireCapableBeanFactory().initializeBean(newFactory(), "late"));
            assertThatThrownBy(() -> inTransaction(context, true,
                    () -> assertThrows(RefusedException.class, () -> template.convertAndSend("late", "no"))))
                    .hasStackTraceContaining("decree.included-connection-factories=late");
            inTransaction(context, true, () -> template.browse("late", (session, browser) -> null));
            template.convertAndSend("late", "yes");
        });
        assertEquals("yes", jms.receiveAndConvert("late"));
    }

    @ParameterizedTest
    @ValueSource(strings = {"included", "excluded", "suspended"})
    void joinedBlockSendsOnlyOutsideItsTransaction(String mode) {
        String list = mode.equals("excluded") ? mode : "included";
        application("decree." + list + "-connection-factories=mail").withBean("mail", ConnectionFactory.class, this::newFactory).run(context -> {
            Decree client = context.getBean(Decree.class);
            var template = new JmsTemplate(context.getBean(ConnectionFactory.class));
            var suspending = new TransactionTemplate(context.getBean(JtaTransactionManager.class));
            suspending.setPropagationBehavior(TransactionDefinition.PROPAGATION_NOT_SUPPORTED);
            Runnable send = () -> template.convertAndSend("joined", "tea");
            Block.Work<?, RuntimeException> work = tx -> {
                if (mode.equals("suspended")) {
                    suspending.executeWithoutResult(status -> send.run());
                } else {
                    send.run();
                }
                return null;
            };
            inTransaction(context, false, () -> {
                String header = client.current().header();
                Throwable error = catchThrowable(() -> suspending.execute(status -> client.block().join(header, work)));
                assertThat(String.valueOf(error)).contains(mode.equals("included") ? "the calling service can still abort" : "null");
            });
        });
        if (!mode.equals("included")) {
            assertEquals("tea", jms.receiveAndConvert("joined"));
        }
        assertEmpty("joined");
    }

    /** The listener is registered in another bean's startup callback, as those of annotated methods are. */
    @ParameterizedTest
    @ValueSource(strings = {"neither", "included", "excluded"})
    void listenerWithItsOwnFactoryStopsTheStartUntilAListHasIt(String list) {
        var listeners = new DefaultJmsListenerContainerFactory();
        listeners.setConnectionFactory(provider());
        listeners.setTransactionManager(transaction.getTransactionManager());
        var endpoint = new SimpleJmsListenerEndpoint();
        endpoint.setId("idle");
        endpoint.setDestination("idle");
        endpoint.setMessageListener(message -> { });
        var annotations = new JmsListenerAnnotationBeanPostProcessor();
        annotations.setContainerFactoryBeanName("inbox");
        application("decree." + list + "-connection-factories=inbox").withBean("inbox", DefaultJmsListenerContainerFactory.class, () -> listeners)
                .withBean(JmsListenerConfigUtils.JMS_LISTENER_ENDPOINT_REGISTRY_BEAN_NAME, JmsListenerEndpointRegistry.class)
                .withBean(JmsListenerAnnotationBeanPostProcessor.class, () -> annotations)
                .withBean(JmsListenerConfigurer.class, () -> registrar -> registrar.registerEndpoint(endpoint)).run(context -> {
                    if (list.equals("neither")) {
                        assertThat(context).getFailure().hasMessageContaining("decree.included-connection-factories=inbox\n");
                        return;
                    }
                    var container = context.getBean(JmsListenerEndpointRegistry.class).getListenerContainer("idle");
                    assertEquals(list.equals("included"), ((DefaultMessageListenerContainer) container).isSessionTransacted());
                });
    }

    @ParameterizedTest
    @ValueSource(strings = {"neither", "included"})
    void xaListenerThatKeepsItsSessionStopsTheStartUntilItIsIncluded(String list) {
        application("decree." + list + "-connection-factories=broker").withBean("broker", DefaultMessageListenerContainer.class, () -> {
            var container = new DefaultMessageListenerContainer();
            container.setConnectionFactory(xaFactory());
            container.setTransactionManager(transaction.getTransactionManager());
            container.setDestinationName("news");
            container.setPubSubDomain(true);
            container.setCacheLevel(DefaultMessageListenerContainer.CACHE_CONSUMER);
            container.setAutoStartup(false);
            return container;
        }).run(context -> assertThat(String.valueOf(context.getStartupFailure()))
                .contains(list.equals("included") ? "null" : "listener on \"news\" whose session commits separately"));
    }

    /** Returns a factory with the mark of an XA participant. */
    private ConnectionFactory xaFactory() {
        var proxy = new ProxyFactory(ConnectionFactory.class, new SingletonTargetSource(provider()));
        proxy.addInterface(ClassUtils.resolveClassName("io.github.decreetx.spring.JmsSessions$Enlisting", null));
        return (ConnectionFactory) proxy.getProxy();
    }

    @Test
    void refusedMessageSaysThatTheTransactionHasCommitted() {
        var settings = new AddressSettings().setMaxSizeMessages(1).setAddressFullMessagePolicy(AddressFullMessagePolicy.FAIL);
        beans.getBean(EmbeddedActiveMQ.class).getActiveMQServer().getAddressSettingsRepository().addMatch("full.#", settings);
        var error = assertThrows(SynchedLocalTransactionFailedException.class, () -> {
            // If the client already knows that a queue is full, the send fails instead of the commit. The next queue is then tried.
            for (int i = 0; i < 200; i++) {
                String queue = "full." + i / 10;
                try {
                    transaction.executeWithoutResult(status -> jms.convertAndSend(queue, "tea"));
                } catch (UncategorizedJmsException refusedEarly) {
                    assertThat(refusedEarly).hasStackTraceContaining("is full");
                }
            }
        });
        assertThat(error).hasMessageContainingAll("The transaction has committed", "do not repeat it", "\"jmsConnectionFactory\"");
    }

    @Test
    void springBootKeepsItsUsualPools() {
        assertInstanceOf(HikariDataSource.class, beans.getBean(DataSource.class));
        assertInstanceOf(CachingConnectionFactory.class, factory);
    }
}
