package io.github.decreetx;

import java.io.StringWriter;
import java.lang.reflect.RecordComponent;
import java.math.BigDecimal;
import java.math.BigInteger;
import java.time.temporal.Temporal;
import java.util.ArrayList;
import java.util.Collection;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import tools.jackson.core.JacksonException;
import tools.jackson.core.JsonGenerator;
import tools.jackson.core.JsonParser;
import tools.jackson.core.JsonToken;
import tools.jackson.core.ObjectReadContext;
import tools.jackson.core.ObjectWriteContext;
import tools.jackson.core.json.JsonFactory;

/**
 * JSON text for a payload, such as the output of your own mapper. A payload can also be made of maps, collections, records,
 * strings, numbers, booleans, enums, UUIDs, java.time values and null. Results are maps, lists, strings, booleans, null,
 * Long for an integer that fits, and BigDecimal for any other number.
 */
public final class Json {
    private static final JsonFactory FACTORY = new JsonFactory();

    private final String text;

    private Json(String text) {
        this.text = text;
    }

    /** Returns a payload that is sent exactly as written. Throws IllegalArgumentException unless the text is one JSON value. */
    public static Json raw(String text) {
        parse(text);
        return new Json(text);
    }

    /** Returns a value's JSON form. Throws IllegalArgumentException if it has none. */
    public static Json of(Object value) {
        StringWriter text = new StringWriter();
        try (JsonGenerator out = FACTORY.createGenerator(ObjectWriteContext.empty(), text)) {
            write(out, value);
        } catch (JacksonException e) {
            throw new IllegalArgumentException("cannot convert a value to JSON: " + e.getOriginalMessage(), e);
        }
        return new Json(text.toString());
    }

    @Override
    public String toString() {
        return text;
    }

    private static void write(JsonGenerator out, Object value) {
        if (value == null) {
            out.writeNull();
        } else if (value instanceof Json json) {
            out.writeRawValue(json.text);
        } else if (value instanceof Boolean flag) {
            out.writeBoolean(flag);
        } else if (value instanceof Number number) {
            out.writeNumber(decimal(number));
        } else if (value instanceof Enum<?> constant) {
            out.writeString(constant.name());
        } else if (value instanceof CharSequence || value instanceof UUID || value instanceof Temporal) {
            out.writeString(value.toString());
        } else if (value instanceof Collection<?> items) {
            out.writeStartArray();
            items.forEach(item -> write(out, item));
            out.writeEndArray();
        } else if (value instanceof Map<?, ?> members) {
            out.writeStartObject();
            members.forEach((name, member) -> write(out.writeName(String.valueOf(name)), member));
            out.writeEndObject();
        } else if (value instanceof Record record) {
            write(out, componentsOf(record));
        } else {
            throw new IllegalArgumentException("cannot convert a " + value.getClass().getName()
                    + " to JSON; use a record or a Map, or pass your own mapper's text to Json.raw");
        }
    }

    private static BigDecimal decimal(Number number) {
        try {
            return new BigDecimal(number.toString());
        } catch (NumberFormatException e) {
            throw new IllegalArgumentException("JSON has no number " + number, e);
        }
    }

    private static Map<String, Object> componentsOf(Record record) {
        Map<String, Object> members = new LinkedHashMap<>();
        for (RecordComponent component : record.getClass().getRecordComponents()) {
            try {
                var accessor = component.getAccessor();
                accessor.trySetAccessible();
                members.put(component.getName(), accessor.invoke(record));
            } catch (ReflectiveOperationException e) {
                throw new IllegalArgumentException("cannot read " + component + " of " + record.getClass().getName(), e);
            }
        }
        return members;
    }

    /** Returns a value as it would come back from decree. */
    static Object copy(Object value) {
        return parse(of(value).text);
    }

    static Object parse(String text) {
        try (JsonParser in = FACTORY.createParser(ObjectReadContext.empty(), text)) {
            if (in.nextToken() == null) {
                throw new IllegalArgumentException("invalid JSON: the text is empty");
            }
            Object value = read(in);
            if (in.nextToken() != null) {
                throw new IllegalArgumentException("invalid JSON: the text has more than one value");
            }
            return value;
        } catch (JacksonException e) {
            throw new IllegalArgumentException("invalid JSON: " + e.getOriginalMessage(), e);
        }
    }

    private static Object read(JsonParser in) {
        switch (in.currentToken()) {
            case START_OBJECT:
                Map<String, Object> members = new LinkedHashMap<>();
                for (String name = in.nextName(); name != null; name = in.nextName()) {
                    in.nextToken();
                    members.put(name, read(in));
                }
                return members;
            case START_ARRAY:
                List<Object> items = new ArrayList<>();
                while (in.nextToken() != JsonToken.END_ARRAY) {
                    items.add(read(in));
                }
                return items;
            case VALUE_NUMBER_INT:
                BigInteger integer = in.getBigIntegerValue();
                return integer.bitLength() < Long.SIZE ? (Object) integer.longValue() : new BigDecimal(integer);
            case VALUE_NUMBER_FLOAT:
                return in.getDecimalValue();
            case VALUE_STRING:
                return in.getString();
            case VALUE_NULL:
                return null;
            default:
                return in.getBooleanValue();
        }
    }

    /** Builds an object from alternating names and values, and leaves out the values that are null. */
    static Map<String, Object> members(Object... pairs) {
        Map<String, Object> members = new LinkedHashMap<>();
        for (int i = 0; i < pairs.length; i += 2) {
            if (pairs[i + 1] != null) {
                members.put((String) pairs[i], pairs[i + 1]);
            }
        }
        return members;
    }

    // The methods below read a parsed response, and treat a missing field as empty.

    @SuppressWarnings("unchecked")
    static Map<String, Object> object(Object value) {
        return value instanceof Map ? (Map<String, Object>) value : Map.of();
    }

    static List<?> list(Object value) {
        return value instanceof List<?> items ? items : List.of();
    }

    static List<String> texts(Object value) {
        return list(value).stream().map(String::valueOf).toList();
    }

    static String text(Map<String, Object> object, String name) {
        return object.get(name) instanceof String text && !text.isEmpty() ? text : null;
    }

    static boolean flag(Map<String, Object> object, String name) {
        return Boolean.TRUE.equals(object.get(name));
    }
}
