package io.github.decreetx.spring;

import io.github.decreetx.Decree;
import java.nio.file.Path;
import java.time.Duration;
import java.time.temporal.ChronoUnit;
import java.util.List;
import java.util.Map;
import java.util.Set;
import org.springframework.boot.context.properties.ConfigurationProperties;
import org.springframework.boot.context.properties.PropertyMapper;
import org.springframework.boot.context.properties.bind.DefaultValue;
import org.springframework.boot.convert.DurationUnit;

/**
 * The properties that start with "decree". Those that are not described here are the settings of {@link Decree.Builder}.
 *
 * @param participants the name of a DataSource bean for each participant
 * @param excludedDataSources the DataSource beans whose statements are not meant to be part of JTA transactions
 */
@ConfigurationProperties("decree")
record DecreeProperties(@DefaultValue Map<String, String> participants, @DefaultValue Set<String> excludedDataSources,
        List<String> endpoints, String token, String tokenFile, String ca, String cert, String key,
        @DurationUnit(ChronoUnit.SECONDS) Duration patience, @DurationUnit(ChronoUnit.SECONDS) Duration requestTimeout,
        @DurationUnit(ChronoUnit.SECONDS) Duration lockTimeout) {

    Decree.Builder builder() {
        Decree.Builder builder = Decree.builder();
        PropertyMapper map = PropertyMapper.get();
        map.from(endpoints).to(builder::endpoints);
        map.from(tokenFile).whenHasText().as(Path::of).to(builder::tokenFile);
        map.from(token).whenHasText().to(builder::token);
        map.from(ca).whenHasText().to(builder::ca);
        map.from(cert).whenHasText().to(builder::cert);
        map.from(key).whenHasText().to(builder::key);
        map.from(patience).to(builder::patience);
        map.from(requestTimeout).to(builder::requestTimeout);
        map.from(lockTimeout).to(builder::lockTimeout);
        return builder;
    }

    @Override
    public String toString() {
        return "decree at " + endpoints; // The token and the key are secret.
    }
}
