package io.github.decreetx.tests;

import static org.assertj.core.api.Assertions.assertThat;
import static org.assertj.core.api.Assertions.assertThatThrownBy;

import io.github.decreetx.Decree;
import io.github.decreetx.Json;
import io.github.decreetx.spring.DecreeAutoConfiguration;
import java.io.IOException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import javax.sql.DataSource;
import org.flywaydb.core.Flyway;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.junit.jupiter.params.provider.ValueSource;
import org.springframework.boot.autoconfigure.AutoConfigurations;
import org.springframework.boot.test.context.runner.ApplicationContextRunner;
import org.springframework.context.ApplicationContext;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.support.TransactionTemplate;

/** Starts an application on a new database, on the server of "orders" or "billing". migrations_test.go runs it. */
class MigrationsIT {
    private static final HttpClient HTTP = HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).build();

    @TempDir
    private Path dir;
    /** The name of both the database and its participant. */
    private String name;
    private String server;
    private String url;
    private JdbcTemplate database;

    @BeforeEach
    void chooseName() {
        name = "shop" + Rows.newId();
    }

    private void createDatabase(String on) {
        server = on;
        String existing = Pools.url(on);
        if (on.equals("billing") && "mariadb".equalsIgnoreCase(System.getenv("BILLING_ENGINE"))) {
            existing = existing.replace("jdbc:mysql:", "jdbc:mariadb:");
        }
        new JdbcTemplate(new DriverManagerDataSource(existing)).execute("CREATE DATABASE " + name);
        url = existing.replace("/" + on + "?", "/" + name + "?");
        database = new JdbcTemplate(new DriverManagerDataSource(url));
    }

    private void register() throws IOException {
        String dsn = System.getenv(server.toUpperCase(Locale.ROOT) + "_URL").replace("/" + server, "/" + name);
        var config = Map.of("dsn", "file:" + Files.writeString(dir.resolve("dsn"), dsn), "catalogue", Map.of());
        String body = Json.of(Map.of("driver", URI.create(dsn).getScheme(), "config", config)).toString();
        var request = HttpRequest.newBuilder(URI.create(System.getenv("DECREE_ENDPOINTS") + "/v1/participants/" + name))
                .header("Authorization", "Bearer " + System.getenv("OPERATOR_TOKEN"))
                .header("Content-Type", "application/json").PUT(HttpRequest.BodyPublishers.ofString(body)).build();
        var response = HTTP.sendAsync(request, HttpResponse.BodyHandlers.ofString()).join();
        assertThat(response.statusCode()).as(response.body()).isEqualTo(200);
    }

    private ApplicationContextRunner application(String tool) {
        return new ApplicationContextRunner()
                .withConfiguration(AutoConfigurations.of(DecreeAutoConfiguration.class, Boot.JDBC_TRANSACTIONS, Boot.DATA_SOURCE,
                        tool.equals("flyway") ? Boot.FLYWAY : Boot.LIQUIBASE))
                .withPropertyValues(Clients.REQUEST_TIMEOUT, "spring.datasource.url=" + url, "spring.datasource.hikari.minimum-idle=0",
                        "decree.participants." + name + "=dataSource", "spring.flyway.locations=classpath:migrations/flyway",
                        "spring.liquibase.change-log=classpath:migrations/liquibase.sql", "spring.liquibase.analytics-enabled=false");
    }

    private static void insert(ApplicationContext beans, int id) {
        new JdbcTemplate(beans.getBean(DataSource.class)).update("INSERT INTO item VALUES (?, 'tea')", id);
    }

    private List<Integer> ids() {
        return database.queryForList("SELECT id FROM item WHERE note = 'tea' ORDER BY id", Integer.class);
    }

    private List<String> history(String table) {
        return database.queryForList("SELECT concat(type, ' ', version) FROM " + table + " ORDER BY installed_rank", String.class);
    }

    /** A block with a key goes through decree, which needs its tables. Behind an ordinary pool, MariaDB has only local transactions. */
    private void assertCommits(ApplicationContext beans, int id) {
        assertThat(Boot.health(beans)).isEqualTo("UP");
        if (url.startsWith("jdbc:mariadb:")) {
            new TransactionTemplate(beans.getBean(PlatformTransactionManager.class)).executeWithoutResult(status -> insert(beans, id));
        } else {
            insertThroughDecree(beans, id);
        }
        assertThat(ids()).contains(id);
    }

    private void insertThroughDecree(ApplicationContext beans, int id) {
        beans.getBean(Decree.class).block().databases(name).runOnce(name + "-" + id, tx -> {
            insert(beans, id);
            return null;
        });
    }

    @ParameterizedTest
    @CsvSource({"flyway, orders", "flyway, billing", "liquibase, orders", "liquibase, billing"})
    void migratesAfterTheRegistration(String tool, String on) throws IOException {
        createDatabase(on);
        register();
        application(tool).run(beans -> assertCommits(beans, 1));
        database.execute("DELETE FROM item");
        application(tool).run(beans -> assertCommits(beans, 2));
    }

    @ParameterizedTest
    @CsvSource({"flyway, orders", "flyway, billing", "liquibase, orders", "liquibase, billing"})
    void migratesBeforeTheRegistration(String tool, String on) {
        createDatabase(on);
        application(tool).run(beans -> {
            assertThat(Boot.health(beans)).isEqualTo("DOWN");
            var transactions = new TransactionTemplate(beans.getBean(PlatformTransactionManager.class));
            transactions.executeWithoutResult(status -> insert(beans, 1));
            assertThatThrownBy(() -> insertThroughDecree(beans, 2)).hasMessageContaining("unknown participant \"" + name);
            if (!url.startsWith("jdbc:mariadb:")) {
                assertThatThrownBy(() -> transactions.executeWithoutResult(status -> {
                    insert(beans, 3);
                    beans.getBean(Decree.class).current().add("payments", Map.of("order", 3, "card", "valid"));
                })).hasStackTraceContaining("unknown participant \"" + name);
            }
            assertThat(ids()).containsExactly(1);
            register();
            assertCommits(beans, 4);
        });
    }

    @ParameterizedTest
    @ValueSource(strings = {"orders", "billing"})
    void baselineOnMigrateSkipsNoMigration(String on) throws IOException {
        createDatabase(on);
        register();
        application("flyway").withPropertyValues("spring.flyway.baseline-on-migrate=true", "spring.flyway.table=versions", "spring.flyway.target=1")
                .run(beans -> assertCommits(beans, 1));
        assertThat(history("versions")).containsExactly("SQL 0", "SQL 1");
    }

    @ParameterizedTest
    @CsvSource(delimiter = '|', value = {
        "orders  | CREATE TABLE decree_notes (id int)",
        "orders  | CREATE SEQUENCE numbers",
        "orders  | CREATE DOMAIN price AS int",
        "orders  | CREATE FUNCTION one() RETURNS int LANGUAGE sql AS 'SELECT 1'",
        "billing | CREATE TABLE decree_notes (id int)",
        "billing | CREATE PROCEDURE one() SELECT 1",
        "billing | CREATE EVENT never ON SCHEDULE EVERY 1 YEAR DISABLE DO SELECT 1"})
    void flywayStillRefusesASchemaWithOtherObjects(String on, String statement) throws IOException {
        createDatabase(on);
        register();
        database.execute(statement);
        application("flyway").run(beans -> assertThat(beans).getFailure().hasStackTraceContaining("non-empty schema"));
    }

    @Test
    void flywayStillRefusesTablesInAnotherOfItsSchemas() throws IOException {
        createDatabase("orders");
        register();
        database.execute("CREATE SCHEMA legacy; CREATE TABLE legacy.item (id int)");
        application("flyway").withPropertyValues("spring.flyway.schemas=public,legacy")
                .run(beans -> assertThat(beans).getFailure().hasStackTraceContaining("non-empty schema"));
    }

    @Test
    void ownFlywayBeanMigratesBesideAnExtension() throws IOException {
        createDatabase("orders");
        database.execute("CREATE EXTENSION citext");
        register();
        application("flyway").withPropertyValues("spring.flyway.enabled=false").withBean("flyway", Flyway.class,
                () -> Flyway.configure().dataSource(database.getDataSource()).locations("migrations/flyway").load(),
                bean -> bean.setInitMethodName("migrate")).run(beans -> assertCommits(beans, 1));
        assertThat(history("flyway_schema_history")).containsExactly("SQL 0", "SQL 1");
    }

    /** The manual gives this step for a Flyway that is not a bean. */
    @ParameterizedTest
    @ValueSource(strings = {"orders", "billing"})
    void flywayWithoutTheStarterMigratesFromBaselineZero(String on) throws IOException {
        createDatabase(on);
        register();
        Files.writeString(dir.resolve("V1__item.sql"), "CREATE TABLE item (id int)");
        var settings = Flyway.configure().dataSource(database.getDataSource()).locations("filesystem:" + dir);
        assertThatThrownBy(() -> settings.load().migrate()).hasMessageContaining("non-empty schema");
        settings.baselineVersion("0").load().baseline();
        settings.load().migrate();
        assertThat(history("flyway_schema_history")).containsExactly("BASELINE 0", "SQL 1");
    }
}
