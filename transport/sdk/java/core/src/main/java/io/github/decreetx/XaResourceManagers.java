package io.github.decreetx;

import java.lang.System.Logger.Level;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collection;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.TreeSet;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Executor;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import javax.transaction.xa.XAException;
import javax.transaction.xa.XAResource;
import javax.transaction.xa.Xid;

/**
 * Lists the prepared branches of a participant that can have several resource managers. Each node of an Artemis cluster knows only its own
 * branches, and the client sends new connections to the nodes in turn, even if its URL names only one. Recovery therefore keeps
 * a connection to each node besides that of its own. It is safe for concurrent use.
 *
 * <p>XA has no name for a resource manager that outlasts a connection, so this class asks Artemis for its node's ID. A clustered node gives
 * none if it is reached under another address than its own, as behind a load balancer. Such a node can be any member of the cluster.
 */
final class XaResourceManagers {
    /** A node that was down can come back with the branches of an instance that has died. */
    private static final long SEARCH_NANOS = TimeUnit.MINUTES.toNanos(1);
    /** The server's limit for the locations of a branch. */
    private static final int MAX_MANAGERS = 32;

    private final XaParticipant.Connector connector;
    private final Executor executor;
    private final Map<String, XaParticipant.Connection> others = new ConcurrentHashMap<>();
    /** The members of a cluster with unnamed nodes. None is removed, because a node that the others cannot reach may still have clients. */
    private final Set<String> members = ConcurrentHashMap.newKeySet();
    private final AtomicBoolean searching = new AtomicBoolean();
    /** The resource manager of recovery's own connection, or null. */
    private volatile String ownId;
    private volatile long due = System.nanoTime();
    private volatile boolean closed;

    record Prepared(XAResource resource, Xid xid) {}

    /** The branches of all resource managers that have responded, and the IDs of those that have one. */
    record Listing(List<Prepared> branches, Set<String> searched) {}

    XaResourceManagers(XaParticipant.Connector connector, Executor executor) {
        this.connector = connector;
        this.executor = executor;
    }

    private static boolean isArtemis(XAResource session) {
        return Arrays.stream(session.getClass().getInterfaces())
                .anyMatch(type -> type.getName().contains(".artemis.") && type.getSimpleName().startsWith("ClientSession"));
    }

    /** Returns the ID of a resource's manager, or null. */
    private String idOf(XAResource resource) {
        XAResource session = NamedResource.unwrap(resource);
        if (!isArtemis(session)) {
            return null;
        }
        if (XaErrors.get(session, "getNodeId") instanceof String id) {
            return id;
        }
        if (XaErrors.get(session, "getSessionFactory", "getServerLocator", "getTopology", "getMembers") instanceof Collection<?> nodes) {
            nodes.forEach(node -> members.add(String.valueOf(XaErrors.get(node, "getNodeId"))));
        }
        return members.size() == 1 ? members.iterator().next() : null;
    }

    /** Returns whether a resource is at a node that cannot be distinguished from the others. */
    boolean isUnnamed(XAResource resource) {
        return isArtemis(NamedResource.unwrap(resource)) && idOf(resource) == null;
    }

    /** Returns the IDs of the resource managers at which a resource may have prepared. If recovery cannot name them all, it returns unknown. */
    Set<String> locationsOf(XAResource resource, String unknown) {
        String id = idOf(resource);
        if (id == null) {
            return !isUnnamed(resource) ? Set.of() : !members.isEmpty() && reached().containsAll(members) ? members : Set.of(unknown);
        }
        if (!id.equals(ownId) && !others.containsKey(id)) {
            searchSoon();
        }
        return Set.of(id);
    }

    private Set<String> reached() {
        Set<String> ids = new TreeSet<>(others.keySet());
        Optional.ofNullable(ownId).ifPresent(ids::add);
        return ids;
    }

    /** Scans recovery's own connection and the others. It throws only if the former fails. */
    Listing list(XAResource own) throws XAException {
        Map<String, Prepared> found = new LinkedHashMap<>();
        Set<String> searched = new TreeSet<>();
        scanInto(found, searched, own);
        others.forEach((id, other) -> {
            if (!searched.contains(id) && !(XaErrors.quietly(() -> scanInto(found, searched, other.resource())) && searched.contains(id))) {
                drop(id, other);
            }
        });
        String current = idOf(own);
        boolean moved = !Objects.equals(current, ownId);
        ownId = current;
        if (current != null && (moved || System.nanoTime() - due >= 0) && !searching.getAndSet(true)) {
            due = System.nanoTime() + SEARCH_NANOS;
            executor.execute(this::search);
        }
        return new Listing(List.copyOf(found.values()), searched);
    }

    private void scanInto(Map<String, Prepared> found, Set<String> searched, XAResource resource) throws XAException {
        String id = idOf(resource);
        scan(resource).forEach(xid -> found.putIfAbsent(BranchId.key(xid), new Prepared(resource, xid)));
        if (id != null && id.equals(idOf(resource))) { // A session can fail over to another node.
            searched.add(id);
        }
    }

    /** Some resources return their branches in parts, and others return all of them for every call. */
    static List<Xid> scan(XAResource resource) throws XAException {
        Map<String, Xid> found = new LinkedHashMap<>();
        boolean more = addNew(found, resource.recover(XAResource.TMSTARTRSCAN));
        while (more) {
            more = addNew(found, resource.recover(XAResource.TMNOFLAGS));
        }
        addNew(found, resource.recover(XAResource.TMENDRSCAN));
        return new ArrayList<>(found.values());
    }

    private static boolean addNew(Map<String, Xid> found, Xid[] part) {
        int before = found.size();
        for (Xid xid : part == null ? new Xid[0] : part) {
            found.put(BranchId.key(xid), xid);
        }
        return found.size() > before;
    }

    /** Lists the branches of a resource's manager on a new connection, because a pass may be using the usual one. */
    List<Xid> scanSeparately(XAResource resource) throws Exception {
        String id = idOf(resource);
        for (int left = reached().size() + 2; left > 0; left--) {
            try (XaParticipant.Connection own = connector.connect()) {
                if (id == null || id.equals(idOf(own.resource()))) {
                    return scan(own.resource());
                }
            }
        }
        throw new XAException(XAException.XAER_RMFAIL);
    }

    /** Makes the next listing look for more resource managers. */
    void searchSoon() {
        due = System.nanoTime();
    }

    /** Opens connections until more of them in a row have led to known resource managers than there are. */
    private void search() {
        int known = 0;
        while (!closed && known <= reached().size() && reached().size() < MAX_MANAGERS) {
            known = connectToAnother() ? 0 : known + 1;
        }
        searching.set(false);
        if (closed) {
            disconnect();
        }
    }

    private boolean connectToAnother() {
        try {
            XaParticipant.Connection next = connector.connect();
            String id = idOf(next.resource());
            if (id != null && !id.equals(ownId) && others.putIfAbsent(id, next) == null) {
                return true;
            }
            next.close();
        } catch (Exception e) {
            XaErrors.LOG.log(Level.DEBUG, "A search for more resource managers failed", e);
        }
        return false;
    }

    private void drop(String id, XaParticipant.Connection other) {
        if (others.remove(id, other)) {
            executor.execute(other::close);
            searchSoon();
        }
    }

    /** Closes the connections in the background. */
    void disconnect() {
        others.forEach(this::drop);
    }

    void close() {
        closed = true;
        disconnect();
    }
}
