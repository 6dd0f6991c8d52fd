package io.github.decreetx;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.nio.file.Path;
import java.security.KeyPair;
import java.security.KeyPairGenerator;
import java.util.Arrays;
import java.util.Base64;
import java.util.List;
import java.util.function.UnaryOperator;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

class SettingsTest {
    private static void assertRejected(String words, String endpoints, UnaryOperator<Decree.Builder> change) {
        Decree.Builder builder = change.apply(Decree.builder().endpoints(List.of(endpoints.split(","))));
        String message = assertThrows(IllegalArgumentException.class, builder::build).getMessage();
        assertTrue(message.contains(words), message);
    }

    @Test
    void rejectsInvalidSettings() {
        assertRejected("DECREE_ENDPOINTS", " ", builder -> builder);
        assertRejected("invalid decree endpoint", "grpc://a:1", builder -> builder);
        assertRejected("invalid decree endpoint", "a:port", builder -> builder);
        assertRejected("must all be", "http://a:1,https://b:1", builder -> builder);
        assertRejected("require https", "http://a:1", builder -> builder.token("secret"));
        assertRejected("printable ASCII", "a:1", builder -> builder.token("a\r\nb"));
        assertRejected("token file", "a:1", builder -> builder.tokenFile(Path.of("missing")));
        assertRejected("cannot read the ca", "a:1", builder -> builder.ca("missing"));
        assertRejected("both cert and key", "a:1", builder -> builder.cert("client.pem"));
    }

    /** The offset is where the key's older form starts in its PKCS #8 form. */
    @ParameterizedTest
    @CsvSource({"RSA, 2048, 26", "EC, 256, 28"})
    void readsPrivateKeysInTheOlderForms(String algorithm, int bits, int offset) throws Exception {
        KeyPairGenerator generator = KeyPairGenerator.getInstance(algorithm);
        generator.initialize(bits);
        KeyPair pair = generator.generateKeyPair();
        byte[] der = pair.getPrivate().getEncoded();
        String text = Base64.getMimeEncoder().encodeToString(Arrays.copyOfRange(der, offset, der.length));
        String pem = "-----BEGIN %1$s PRIVATE KEY-----\n%2$s\n-----END %1$s PRIVATE KEY-----\n".formatted(algorithm, text);
        assertEquals(pair.getPrivate(), Pem.privateKey(pem, pair.getPublic()));
    }
}
