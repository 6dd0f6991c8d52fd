package io.github.decreetx.jmstests;

import ch.qos.logback.classic.Level;
import ch.qos.logback.classic.Logger;
import com.sun.net.httpserver.HttpServer;
import jakarta.jms.ConnectionFactory;
import jakarta.jms.JMSContext;
import jakarta.jms.JMSException;
import jakarta.jms.Message;
import java.net.InetSocketAddress;
import java.sql.DriverManager;
import java.sql.PreparedStatement;
import java.sql.SQLException;
import java.util.concurrent.atomic.AtomicLong;
import javax.transaction.xa.Xid;
import org.apache.activemq.artemis.api.core.Interceptor;
import org.apache.activemq.artemis.core.config.impl.ConfigurationImpl;
import org.apache.activemq.artemis.core.protocol.core.Packet;
import org.apache.activemq.artemis.core.protocol.core.impl.wireformat.SessionXACommitMessage;
import org.apache.activemq.artemis.core.server.ActiveMQServer;
import org.apache.activemq.artemis.core.server.ActiveMQServers;
import org.apache.activemq.artemis.core.server.JournalType;
import org.apache.activemq.artemis.core.settings.impl.AddressSettings;
import org.apache.activemq.artemis.core.transaction.impl.XidImpl;
import org.apache.activemq.artemis.jms.client.ActiveMQConnectionFactory;
import org.apache.activemq.artemis.spi.core.protocol.RemotingConnection;
import org.slf4j.LoggerFactory;

/**
 * Runs Artemis with a journal in the working directory, and takes commands over HTTP. The arguments are the broker's URL, the HTTP
 * port, and the JDBC URL of the workers' database.
 */
public final class Broker implements Interceptor {
    private final ActiveMQServer server;
    private final ConnectionFactory factory;
    private final PreparedStatement recordReply;
    private final AtomicLong onePhaseCommits = new AtomicLong();
    private final AtomicLong droppedCommits = new AtomicLong();
    private volatile boolean dropCommits;
    private JMSContext auditor; // Artemis closes a connection that has no reference.
    private long lastId;

    private Broker(String url, String database) throws Exception {
        server = ActiveMQServers.newActiveMQServer(new ConfigurationImpl().setSecurityEnabled(false).setJournalType(JournalType.NIO)
                .setMaxDiskUsage(-1).setTransactionTimeout(10_000).addAcceptorConfiguration("tcp", url)
                .addAddressSetting("#", new AddressSettings().setMaxDeliveryAttempts(-1)));
        server.start();
        server.getRemotingService().addIncomingInterceptor(this);
        factory = new ActiveMQConnectionFactory(url);
        recordReply = DriverManager.getConnection(database)
                .prepareStatement("INSERT INTO reply SELECT n, EXISTS (SELECT FROM handled WHERE id = n) FROM CAST(? AS bigint) n");
    }

    public static void main(String[] args) throws Exception {
        ((Logger) LoggerFactory.getLogger(Logger.ROOT_LOGGER_NAME)).setLevel(Level.WARN);
        Broker broker = new Broker(args[0], args[2]);
        System.setProperty("sun.net.httpserver.nodelay", "true"); // The benchmark times responses.
        HttpServer http = HttpServer.create(new InetSocketAddress("127.0.0.1", Integer.parseInt(args[1])), 0);
        http.createContext("/", exchange -> {
            try (exchange) {
                broker.run(exchange.getRequestURI().getPath(), exchange.getRequestURI().getQuery());
                exchange.sendResponseHeaders(200, 0);
                exchange.getResponseBody().write(broker.state().getBytes());
            } catch (Exception e) {
                e.printStackTrace();
            }
        });
        http.start();
        System.out.println("Ready for messages");
    }

    @Override
    public boolean intercept(Packet packet, RemotingConnection connection) {
        if (packet instanceof SessionXACommitMessage commit) {
            if (commit.isOnePhase()) {
                onePhaseCommits.incrementAndGet();
            } else if (dropCommits) {
                droppedCommits.incrementAndGet();
                return false;
            }
        }
        return true;
    }

    private void run(String command, String argument) throws Exception {
        switch (command) {
            case "/send" -> send(Integer.parseInt(argument));
            case "/drop-commits" -> dropCommits = Boolean.parseBoolean(argument);
            case "/record-replies" -> {
                auditor = factory.createContext();
                auditor.createConsumer(auditor.createQueue("replies")).setMessageListener(this::record);
            }
            case "/roll-back-prepared" -> {
                for (Xid xid : server.getResourceManager().getPreparedTransactions()) {
                    server.getActiveMQServerControl().rollbackPreparedTransaction(XidImpl.toBase64String(xid));
                }
            }
            case "/await-replies" -> {
                while (depth("replies") < lastId) {
                    Thread.sleep(2);
                }
            }
            case "/state" -> { }
            default -> throw new IllegalArgumentException(command);
        }
    }

    private void send(int count) {
        try (JMSContext context = factory.createContext(JMSContext.SESSION_TRANSACTED)) {
            var queue = context.createQueue("requests");
            for (int i = 0; i < count; i++) {
                context.createProducer().send(queue, String.valueOf(++lastId));
            }
            context.commit();
        }
    }

    /** Records a reply, and whether its row was visible when it arrived. */
    private void record(Message reply) {
        try {
            recordReply.setString(1, reply.getBody(String.class));
            recordReply.execute();
        } catch (JMSException | SQLException e) {
            throw new IllegalStateException(e);
        }
    }

    private String state() {
        var branches = server.getResourceManager();
        return "{\"Requests\": %d, \"Replies\": %d, \"Prepared\": %d, \"Heuristic\": %d, \"OnePhaseCommits\": %d, \"DroppedCommits\": %d}"
                .formatted(depth("requests"), depth("replies"), branches.getPreparedTransactions().size(),
                        branches.getHeuristicRolledbackTransactions().size(), onePhaseCommits.get(), droppedCommits.get());
    }

    private long depth(String name) {
        var queue = server.locateQueue(name);
        return queue == null ? 0 : queue.getMessageCount();
    }
}
