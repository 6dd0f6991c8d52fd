package io.github.decreetx;

import java.io.ByteArrayInputStream;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.security.KeyFactory;
import java.security.KeyStore;
import java.security.PrivateKey;
import java.security.PublicKey;
import java.security.Signature;
import java.security.cert.Certificate;
import java.security.cert.CertificateFactory;
import java.security.spec.PKCS8EncodedKeySpec;
import java.util.Arrays;
import java.util.Base64;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import javax.net.ssl.KeyManagerFactory;
import javax.net.ssl.SSLContext;
import javax.net.ssl.TrustManagerFactory;

/**
 * Builds a TLS context from settings that are each PEM text, the path of a PEM file, or null.
 *
 * <p>The JDK parses the certificates and keys. This class only finds a key's PEM block and wraps the RSA and EC forms in PKCS #8,
 * for which the JDK has no API. Bouncy Castle would do that, but its three jars have 9.5 MB, forty times as much as this library.
 */
record Pem(String ca, String cert, String key) {
    private static final Pattern KEY = Pattern.compile("-----BEGIN (RSA |EC )?PRIVATE KEY-----([A-Za-z0-9+/=\\s]+)-----END");
    private static final int SEQUENCE = 0x30;
    private static final int OCTET_STRING = 0x04;

    Pem {
        if ((cert == null) != (key == null)) {
            throw new IllegalArgumentException("a client certificate needs both cert and key");
        }
    }

    /** Returns the settings with the contents of their files. */
    Pem read() {
        return new Pem(ca == null ? null : read("ca", ca), cert == null ? null : read("cert", cert), key == null ? null : read("key", key));
    }

    /** Throws unless the key belongs to the certificate, which a key store does not check. */
    void checkPair() {
        if (cert == null) {
            return;
        }
        try {
            PublicKey publicKey = certificates("cert", cert)[0].getPublicKey();
            Signature signature = Signature.getInstance(switch (publicKey.getAlgorithm()) {
                case "EC" -> "SHA256withECDSA";
                case "RSA" -> "SHA256withRSA";
                default -> publicKey.getAlgorithm();
            });
            signature.initSign(privateKey(read("key", key), publicKey));
            signature.update((byte) 0);
            byte[] signed = signature.sign();
            signature.initVerify(publicKey);
            signature.update((byte) 0);
            if (!signature.verify(signed)) {
                throw new IllegalArgumentException("the key does not belong to the cert");
            }
        } catch (GeneralSecurityException e) {
            throw new IllegalArgumentException("cannot use the cert and key: " + e.getMessage(), e);
        }
    }

    SSLContext context() {
        try {
            TrustManagerFactory trust = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
            KeyStore authorities = null;
            if (ca != null) {
                authorities = emptyStore();
                for (Certificate authority : certificates("ca", ca)) {
                    authorities.setCertificateEntry("ca" + authorities.size(), authority);
                }
            }
            trust.init(authorities);
            KeyStore identity = emptyStore();
            char[] noPassword = {};
            if (cert != null) {
                Certificate[] chain = certificates("cert", cert);
                identity.setKeyEntry("client", privateKey(read("key", key), chain[0].getPublicKey()), noPassword, chain);
            }
            KeyManagerFactory keys = KeyManagerFactory.getInstance(KeyManagerFactory.getDefaultAlgorithm());
            keys.init(identity, noPassword);
            SSLContext context = SSLContext.getInstance("TLS");
            context.init(keys.getKeyManagers(), trust.getTrustManagers(), null);
            return context;
        } catch (GeneralSecurityException | IOException e) {
            throw new IllegalArgumentException("cannot use the ca, cert and key: " + e.getMessage(), e);
        }
    }

    private static KeyStore emptyStore() throws GeneralSecurityException, IOException {
        KeyStore store = KeyStore.getInstance("PKCS12");
        store.load(null, null);
        return store;
    }

    private static String read(String name, String setting) {
        try {
            String text = setting.contains("-----BEGIN") ? setting : Files.readString(Path.of(setting), StandardCharsets.ISO_8859_1);
            if (!text.contains("-----BEGIN")) {
                throw new IllegalArgumentException("the " + name + " \"" + setting + "\" is not a PEM file");
            }
            return text;
        } catch (IOException e) {
            throw new IllegalArgumentException("cannot read the " + name + " file: " + e, e);
        }
    }

    private static Certificate[] certificates(String name, String setting) throws GeneralSecurityException {
        var text = new ByteArrayInputStream(read(name, setting).getBytes(StandardCharsets.ISO_8859_1));
        Certificate[] found = CertificateFactory.getInstance("X.509").generateCertificates(text).toArray(Certificate[]::new);
        if (found.length == 0) {
            throw new IllegalArgumentException("the " + name + " has no certificate");
        }
        return found;
    }

    static PrivateKey privateKey(String text, PublicKey publicKey) throws GeneralSecurityException {
        Matcher block = KEY.matcher(text);
        if (!block.find()) {
            throw new IllegalArgumentException("the key has no unencrypted private key in PEM form");
        }
        byte[] der = Base64.getMimeDecoder().decode(block.group(2));
        if (block.group(1) != null) {
            // Java reads only PKCS #8, which is a version, the algorithm of the public key, and the key in its older form.
            byte[] info = publicKey.getEncoded();
            int start = 2 + (info[1] < 0 ? info[1] & 0x7f : 0);
            byte[] algorithm = Arrays.copyOfRange(info, start, start + 2 + info[start + 1]);
            der = element(SEQUENCE, new byte[] {2, 1, 0}, algorithm, element(OCTET_STRING, der));
        }
        return KeyFactory.getInstance(publicKey.getAlgorithm()).generatePrivate(new PKCS8EncodedKeySpec(der));
    }

    private static byte[] element(int tag, byte[]... parts) {
        int length = Arrays.stream(parts).mapToInt(part -> part.length).sum();
        ByteArrayOutputStream out = new ByteArrayOutputStream();
        out.write(tag);
        if (length > 0xff) {
            out.write(0x82);
            out.write(length >> 8);
        } else if (length > 0x7f) {
            out.write(0x81);
        }
        out.write(length);
        Arrays.stream(parts).forEach(out::writeBytes);
        return out.toByteArray();
    }
}
