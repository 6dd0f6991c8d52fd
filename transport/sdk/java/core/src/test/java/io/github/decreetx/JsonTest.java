package io.github.decreetx;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.math.BigDecimal;
import java.time.DayOfWeek;
import java.time.LocalDate;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import org.junit.jupiter.api.Test;

class JsonTest {
    private record Line(String item, BigDecimal price, List<Object> more) {}

    @Test
    void writesRecordsAndKeepsDigits() {
        var more = Arrays.<Object>asList(null, true, 7, DayOfWeek.MONDAY, LocalDate.of(2026, 1, 2), Json.raw("{\"a\": 1.10}"));
        assertEquals("{\"item\":\"\\\"thé\\\"\",\"price\":10.50,\"more\":[null,true,7,\"MONDAY\",\"2026-01-02\",{\"a\": 1.10}]}",
                Json.of(new Line("\"thé\"", new BigDecimal("10.50"), more)).toString());
    }

    @Test
    void readsNumbersExactly() {
        assertEquals(List.of(Long.MAX_VALUE, new BigDecimal("9223372036854775808"), new BigDecimal("0.10")),
                Json.parse("[9223372036854775807, 9223372036854775808, 0.10]"));
    }

    @Test
    void rejectsWhatIsNotOneJsonValue() {
        List<Object> cycle = new ArrayList<>();
        cycle.add(cycle);
        for (Object value : List.of(new Object(), Double.NaN, cycle)) {
            assertThrows(IllegalArgumentException.class, () -> Json.of(value));
        }
        for (String text : List.of("", "1 2", "1},{\"participant\": \"b\"", "[1", "[".repeat(100_000))) {
            assertThrows(IllegalArgumentException.class, () -> Json.raw(text));
        }
    }
}
