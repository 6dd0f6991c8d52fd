package io.github.decreetx.jmstests;

import static org.junit.jupiter.api.Assertions.assertInstanceOf;

import com.zaxxer.hikari.HikariDataSource;
import javax.sql.DataSource;
import org.junit.jupiter.api.Test;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.jms.connection.CachingConnectionFactory;

@SpringBootTest(classes = JmsRules.Application.class, properties = "decree.participants.orders=dataSource")
class LocalJmsTest extends JmsRules {
    @Test
    void springBootKeepsItsUsualPools() {
        assertInstanceOf(HikariDataSource.class, beans.getBean(DataSource.class));
        assertInstanceOf(CachingConnectionFactory.class, factory);
    }
}
