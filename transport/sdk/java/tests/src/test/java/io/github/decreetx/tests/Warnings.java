package io.github.decreetx.tests;

import ch.qos.logback.classic.spi.ILoggingEvent;
import ch.qos.logback.core.AppenderBase;
import io.github.decreetx.Decree;
import java.util.logging.Level;
import java.util.logging.Logger;
import org.junit.jupiter.api.extension.AfterEachCallback;
import org.junit.jupiter.api.extension.BeforeEachCallback;
import org.junit.jupiter.api.extension.ExtensionContext;
import org.slf4j.LoggerFactory;

/** Records the warnings of the library and the starter. Whether they reach the console depends on which applications have run before. */
final class Warnings extends AppenderBase<ILoggingEvent> implements BeforeEachCallback, AfterEachCallback {
    private final Logger library = Logger.getLogger(Decree.class.getName());
    private final ch.qos.logback.classic.Logger starter = (ch.qos.logback.classic.Logger) LoggerFactory.getLogger("io.github.decreetx.spring");
    private final StringBuffer text = new StringBuffer();

    String text() {
        return text.toString();
    }

    @Override
    public void beforeEach(ExtensionContext test) {
        library.setLevel(Level.WARNING);
        library.setFilter(entry -> {
            text.append(entry.getMessage()).append('\n');
            return true;
        });
        start();
        starter.setLevel(ch.qos.logback.classic.Level.WARN);
        starter.addAppender(this);
    }

    @Override
    public void afterEach(ExtensionContext test) {
        library.setFilter(null);
        starter.detachAppender(this);
    }

    @Override
    protected void append(ILoggingEvent event) {
        text.append(event.getFormattedMessage()).append('\n');
    }
}
