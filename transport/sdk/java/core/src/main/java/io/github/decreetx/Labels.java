package io.github.decreetx;

import java.nio.ByteBuffer;
import java.nio.CharBuffer;
import java.nio.charset.CodingErrorAction;
import java.nio.charset.StandardCharsets;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.function.Supplier;

/** The labels of one transaction, which travel with the calls that it makes anyway. decree validates them. It is safe for concurrent use. */
final class Labels {
    /** The server's limits. Default labels are made to fit them, because the application has not asked for those. */
    private static final int MAX_LABELS = 16;
    private static final int MAX_VALUE_BYTES = 256;

    private final Supplier<Map<String, String>> source;
    private final Map<String, String> own = new LinkedHashMap<>();
    /** It is null until the first call to decree, so that a local transaction does not pay for it. */
    private Map<String, String> defaults;
    private Map<String, String> sent = Map.of();

    Labels(Supplier<Map<String, String>> source) {
        this.source = source;
    }

    static String text(String name, Object value) {
        if (name == null || value == null) {
            throw new IllegalArgumentException("the label " + name + "=" + value + " needs a name and a value that are not null");
        }
        return value.toString();
    }

    synchronized void put(String name, Object value) {
        String text = text(name, value);
        own.put(cut(name), cut(text));
    }

    /** An enormous text would make decree reject the whole request, even an abort. A cut text is still invalid. */
    private static String cut(String text) {
        return text.codePoints().limit(4 * MAX_VALUE_BYTES)
                .collect(StringBuilder::new, StringBuilder::appendCodePoint, StringBuilder::append).toString();
    }

    /** Returns all labels, or null if there are none or decree already has them. */
    synchronized Map<String, String> unsent() {
        defaults = defaults != null ? defaults : source.get();
        Map<String, String> all = new LinkedHashMap<>(own);
        defaults.forEach((name, value) -> {
            if (all.size() < MAX_LABELS) {
                all.putIfAbsent(name, shorten(value));
            }
        });
        return all.equals(sent) ? null : all;
    }

    /** Records that decree has received a result of {@link #unsent}. */
    synchronized void markSent(Map<String, String> labels) {
        sent = labels != null ? labels : sent;
    }

    private static String shorten(String value) {
        CharBuffer text = CharBuffer.wrap(value);
        StandardCharsets.UTF_8.newEncoder().onMalformedInput(CodingErrorAction.REPLACE).encode(text, ByteBuffer.allocate(MAX_VALUE_BYTES), true);
        return value.substring(0, text.position()); // The encoder stops before the first character that does not fit.
    }
}
