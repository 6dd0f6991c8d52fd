package io.github.decreetx.spring;

import io.github.decreetx.Decree;
import java.nio.file.Path;
import java.time.Duration;
import java.time.temporal.ChronoUnit;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import org.springframework.boot.context.properties.ConfigurationProperties;
import org.springframework.boot.context.properties.bind.DefaultValue;
import org.springframework.boot.convert.DurationUnit;
import org.springframework.util.StringUtils;

/**
 * The properties that start with "decree". Most are the settings of {@link Decree.Builder}, and {@link BeanChoices} reads its own.
 *
 * @param participants the name of a DataSource bean for each participant
 */
@ConfigurationProperties("decree")
record DecreeProperties(@DefaultValue Map<String, String> participants,
        List<String> endpoints, String token, String tokenFile, String ca, String cert, String key,
        @DurationUnit(ChronoUnit.SECONDS) Duration patience, @DurationUnit(ChronoUnit.SECONDS) Duration requestTimeout,
        @DurationUnit(ChronoUnit.SECONDS) Duration lockTimeout, boolean testMode) {

    Decree.Builder builder() {
        Decree.Builder builder = Decree.builder().testMode(testMode);
        Optional.ofNullable(endpoints).ifPresent(builder::endpoints);
        Optional.ofNullable(tokenFile).filter(StringUtils::hasText).map(Path::of).ifPresent(builder::tokenFile);
        Optional.ofNullable(token).filter(StringUtils::hasText).ifPresent(builder::token);
        Optional.ofNullable(ca).filter(StringUtils::hasText).ifPresent(builder::ca);
        Optional.ofNullable(cert).filter(StringUtils::hasText).ifPresent(builder::cert);
        Optional.ofNullable(key).filter(StringUtils::hasText).ifPresent(builder::key);
        Optional.ofNullable(patience).ifPresent(builder::patience);
        Optional.ofNullable(requestTimeout).ifPresent(builder::requestTimeout);
        Optional.ofNullable(lockTimeout).ifPresent(builder::lockTimeout);
        return builder;
    }

    @Override
    public String toString() {
        return "decree at " + endpoints; // The token and the key are secret.
    }
}
