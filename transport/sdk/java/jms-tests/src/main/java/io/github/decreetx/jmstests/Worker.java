package io.github.decreetx.jmstests;

import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jms.annotation.JmsListener;
import org.springframework.jms.core.JmsTemplate;

/** Writes a row and sends a reply for each message. It has no protection against duplicates. */
@EnableAutoConfiguration
public class Worker {
    private final JdbcTemplate sql;
    private final JmsTemplate jms;

    Worker(JdbcTemplate sql, JmsTemplate jms) {
        this.sql = sql;
        this.jms = jms;
    }

    public static void main(String[] args) {
        SpringApplication.run(Worker.class, args);
        System.out.println("Ready for messages");
    }

    @JmsListener(destination = "requests")
    public void handle(String id) {
        jms.convertAndSend("replies", id);
        sql.update("INSERT INTO handled VALUES (?)", Long.parseLong(id));
    }
}
