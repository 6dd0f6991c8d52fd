package io.github.decreetx.jmstests;

import ch.qos.logback.classic.Level;
import ch.qos.logback.classic.Logger;
import com.sun.net.httpserver.HttpServer;
import jakarta.jms.ConnectionFactory;
import jakarta.jms.JMSContext;
import jakarta.jms.JMSException;
import jakarta.jms.Message;
import java.io.File;
import java.net.InetSocketAddress;
import java.sql.DriverManager;
import java.sql.PreparedStatement;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.ToLongFunction;
import java.util.stream.Collectors;
import javax.management.MBeanServerFactory;
import javax.transaction.xa.Xid;
import org.apache.activemq.artemis.api.core.Interceptor;
import org.apache.activemq.artemis.api.core.QueueConfiguration;
import org.apache.activemq.artemis.api.core.RoutingType;
import org.apache.activemq.artemis.api.core.SimpleString;
import org.apache.activemq.artemis.core.config.ClusterConnectionConfiguration;
import org.apache.activemq.artemis.core.config.Configuration;
import org.apache.activemq.artemis.core.config.impl.ConfigurationImpl;
import org.apache.activemq.artemis.core.protocol.core.Packet;
import org.apache.activemq.artemis.core.protocol.core.impl.wireformat.SessionXACommitMessage;
import org.apache.activemq.artemis.core.server.ActiveMQServer;
import org.apache.activemq.artemis.core.server.ActiveMQServers;
import org.apache.activemq.artemis.core.server.JournalType;
import org.apache.activemq.artemis.core.settings.impl.AddressSettings;
import org.apache.activemq.artemis.core.transaction.impl.XidImpl;
import org.apache.activemq.artemis.jms.client.ActiveMQConnectionFactory;
import org.slf4j.LoggerFactory;

/**
 * Runs one Artemis node or a cluster of two, with journals in the working directory, and takes commands over HTTP. The arguments are the
 * HTTP port, the JDBC URL of the workers' database, and the URL of each node. As in a new installation of Artemis, a message goes to
 * the dead-letter queue after ten deliveries.
 */
public final class Broker {
    private final List<ActiveMQServer> nodes = new ArrayList<>();
    private final ConnectionFactory factory;
    private final PreparedStatement recordReply;
    private final AtomicLong onePhaseCommits = new AtomicLong();
    private final AtomicLong droppedCommits = new AtomicLong();
    /** The index of the node that ignores two-phase commits, or "none". */
    private volatile String dropCommits = "none";
    private JMSContext auditor; // Artemis closes a connection that has no reference.
    private long lastId;

    private Broker(String database, List<String> urls) throws Exception {
        for (String url : urls) {
            start(url, urls.stream().filter(other -> !other.equals(url)).findAny().orElse(null));
        }
        factory = new ActiveMQConnectionFactory(urls.get(0) + "?useTopologyForLoadBalancing=false");
        recordReply = DriverManager.getConnection(database).prepareStatement("INSERT INTO reply SELECT ?, count(*) > 0 FROM handled WHERE id = ?");
    }

    private void start(String url, String other) throws Exception {
        String index = String.valueOf(nodes.size());
        Configuration config = new ConfigurationImpl().setSecurityEnabled(false).setJournalType(JournalType.NIO)
                .setMaxDiskUsage(-1).setTransactionTimeout(10_000).addAcceptorConfiguration("tcp", url)
                .addAddressSetting("#", new AddressSettings().setDeadLetterAddress(SimpleString.of("DLQ")).setRedistributionDelay(0));
        config.setBrokerInstance(new File("node" + index));
        for (String queue : List.of("requests", "replies", "DLQ")) {
            config.addQueueConfiguration(QueueConfiguration.of(queue).setRoutingType(RoutingType.ANYCAST));
        }
        if (other != null) {
            config.addConnectorConfiguration("self", url).addConnectorConfiguration("other", other).addClusterConfiguration(
                    new ClusterConnectionConfiguration().setName("pair").setConnectorName("self").setStaticConnectors(List.of("other")));
        }
        ActiveMQServer server = ActiveMQServers.newActiveMQServer(config, MBeanServerFactory.newMBeanServer(), null);
        server.start();
        server.getRemotingService().addIncomingInterceptor((Interceptor) (packet, connection) -> accept(packet, index));
        nodes.add(server);
    }

    public static void main(String[] args) throws Exception {
        ((Logger) LoggerFactory.getLogger(Logger.ROOT_LOGGER_NAME)).setLevel(Level.WARN);
        Broker broker = new Broker(args[1], List.of(args).subList(2, args.length));
        System.setProperty("sun.net.httpserver.nodelay", "true"); // The benchmark times responses.
        HttpServer http = HttpServer.create(new InetSocketAddress("127.0.0.1", Integer.parseInt(args[0])), 0);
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

    private boolean accept(Packet packet, String node) {
        if (packet instanceof SessionXACommitMessage commit) {
            if (commit.isOnePhase()) {
                onePhaseCommits.incrementAndGet();
            } else if (dropCommits.equals(node)) {
                droppedCommits.incrementAndGet();
                return false;
            }
        }
        return true;
    }

    private void run(String command, String argument) throws Exception {
        switch (command) {
            case "/send" -> send(Integer.parseInt(argument));
            case "/drop-commits" -> dropCommits = argument;
            case "/refuse-connections" -> nodes.get(Integer.parseInt(argument)).getRemotingService().getAcceptor("tcp").stop();
            case "/accept-connections" -> nodes.get(Integer.parseInt(argument)).getRemotingService().getAcceptor("tcp").start();
            case "/stop" -> nodes.remove(Integer.parseInt(argument)).stop();
            case "/record-replies" -> {
                auditor = factory.createContext();
                auditor.createConsumer(auditor.createQueue("replies")).setMessageListener(this::record);
            }
            case "/roll-back-prepared" -> {
                for (Xid xid : nodes.get(0).getResourceManager().getPreparedTransactions()) {
                    nodes.get(0).getActiveMQServerControl().rollbackPreparedTransaction(XidImpl.toBase64String(xid));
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
            long id = Long.parseLong(reply.getBody(String.class));
            recordReply.setLong(1, id);
            recordReply.setLong(2, id);
            recordReply.execute();
        } catch (JMSException | SQLException e) {
            throw new IllegalStateException(e);
        }
    }

    private String state() {
        return Map.of("Requests", depth("requests"), "Replies", depth("replies"), "Dead", depth("DLQ"),
                        "Prepared", sum(node -> node.getResourceManager().getPreparedTransactions().size()),
                        "Heuristic", sum(node -> node.getResourceManager().getHeuristicRolledbackTransactions().size()),
                        "OnePhaseCommits", onePhaseCommits.get(), "DroppedCommits", droppedCommits.get())
                .entrySet().stream().map(field -> "\"" + field.getKey() + "\": " + field.getValue()).collect(Collectors.joining(", ", "{", "}"));
    }

    private long depth(String queue) {
        return sum(node -> node.locateQueue(queue).getMessageCount());
    }

    private long sum(ToLongFunction<ActiveMQServer> count) {
        return nodes.stream().mapToLong(count).sum();
    }
}
