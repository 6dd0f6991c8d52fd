package io.github.decreetx.spring;

import java.util.Map;
import org.springframework.boot.context.properties.ConfigurationProperties;
import org.springframework.boot.context.properties.bind.DefaultValue;
import org.springframework.util.Assert;

/** The properties that start with "decree.xa". The keys of both maps are names of participants. */
@ConfigurationProperties("decree.xa")
record XaProperties(@DefaultValue Map<String, Resource> dataSources, @DefaultValue Map<String, Resource> connectionFactories) {
    /**
     * The settings of one XA participant.
     *
     * @param bean the bean whose factory method calls Spring Boot's wrapper
     * @param poolSize the maximum number of connections, or null for the pool's default
     * @param recoveryUser the user of the recovery connection, or null for the resource's own
     */
    record Resource(String bean, Integer poolSize, String recoveryUser, String recoveryPassword) {
        Resource {
            Assert.hasText(bean, "The property \"bean\" is missing.");
            Assert.isTrue(poolSize == null || poolSize > 0, "pool-size is " + poolSize + ", but must be at least 1.");
        }

        @Override
        public String toString() {
            return bean; // The password is secret.
        }
    }
}
