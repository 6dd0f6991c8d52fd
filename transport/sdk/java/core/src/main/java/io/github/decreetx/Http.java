package io.github.decreetx;

import java.lang.System.Logger.Level;
import java.net.http.HttpClient;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;
import java.util.regex.Pattern;
import javax.net.ssl.SSLContext;
import javax.net.ssl.SSLException;

/** Supplies the HTTP client, and replaces it when the certificate files change. The JDK closes a client that is no longer used. */
final class Http {
    private static final System.Logger LOG = System.getLogger(Http.class.getName());
    private static final long REREAD_NANOS = TimeUnit.SECONDS.toNanos(1);
    /** With TLS 1.3, a server rejects a certificate only after the client has finished its part of the handshake. */
    private static final Pattern REJECTED_CERTIFICATE = Pattern.compile("Received fatal alert: (\\w*certificate|unknown_ca)");

    /** This is null if the client uses no PEM settings. */
    private final Pem settings;
    private final AtomicLong readAt = new AtomicLong(System.nanoTime());
    private volatile Pem texts;
    private volatile HttpClient client;

    Http(Decree.Builder options, boolean hasPem) {
        settings = hasPem && options.sslContext == null ? new Pem(options.ca, options.cert, options.key) : null;
        texts = settings == null ? null : settings.read();
        client = build(settings == null ? options.sslContext : texts.context());
    }

    HttpClient client() {
        long last = readAt.get();
        long now = System.nanoTime();
        if (settings != null && now - last > REREAD_NANOS && readAt.compareAndSet(last, now)) {
            try {
                Pem latest = settings.read();
                if (!latest.equals(texts)) {
                    texts = latest;
                    latest.checkPair();
                    client = build(latest.context());
                }
            } catch (IllegalArgumentException e) {
                LOG.log(Level.DEBUG, "The previous certificates stay in use", e); // A renewal may have written only some files.
            }
        }
        return client;
    }

    private static HttpClient build(SSLContext context) {
        // The tasks of this client never block, so they can run on the thread that has the data.
        HttpClient.Builder builder = HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).executor(Runnable::run);
        return (context == null ? builder : builder.sslContext(context)).build();
    }

    /** Describes a rejected client certificate, which proves that the node has not read the request. Otherwise it returns null. */
    static String certificateRejection(Exception error) {
        for (Throwable e = error; e != null; e = e.getCause()) {
            if (e instanceof SSLException && REJECTED_CERTIFICATE.matcher(e.toString()).find()) {
                return "the TLS handshake failed (" + e.getMessage() + "); check that the cert is current and belongs to this cluster";
            }
        }
        return null;
    }
}
