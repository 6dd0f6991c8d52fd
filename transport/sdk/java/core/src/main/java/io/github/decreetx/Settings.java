package io.github.decreetx;

import java.time.Duration;

/** The settings of one transaction. Only the timeout is always set. */
record Settings(Duration timeout, Duration lockTimeout, String isolation) {
    /** The longest timeout that decree accepts. */
    static final Duration LONGEST = Duration.ofHours(24);

    static Duration check(String name, Duration value) {
        if (value == null || value.toMillis() <= 0 || value.compareTo(LONGEST) > 0) {
            throw new IllegalArgumentException(name + " is " + value + "; it must be between one millisecond and 24 hours");
        }
        return value;
    }
}
