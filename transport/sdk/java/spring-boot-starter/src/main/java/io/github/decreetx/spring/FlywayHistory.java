package io.github.decreetx.spring;

import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import org.apache.commons.logging.Log;
import org.apache.commons.logging.LogFactory;
import org.flywaydb.core.Flyway;
import org.flywaydb.core.api.configuration.Configuration;
import org.springframework.beans.factory.config.BeanPostProcessor;

/**
 * Lets Flyway migrate a new database that is already registered. Flyway refuses a schema that has tables but no history, or with
 * baselineOnMigrate skips the first migration there. If decree's objects are the only ones, this creates the empty history table that
 * Flyway would create in an empty schema. A baseline would instead hide the migrations up to its version, and all baseline migrations.
 */
final class FlywayHistory implements BeanPostProcessor {
    private static final Log LOG = LogFactory.getLog(FlywayHistory.class);
    private static final Set<String> DECREE_OBJECTS =
            Set.of("decree_branch", "decree_fence", "decree_schema", "decree_resource", "decree_xa_branch", "decree_mark_v1");

    /** Each query names at least the objects that make a schema non-empty for Flyway, which ignores those of extensions. */
    private static final String POSTGRES_OBJECTS = """
            SELECT name FROM (
              SELECT oid, relname AS name, relnamespace AS namespace FROM pg_class WHERE relkind NOT IN ('i', 'I', 'c')
              UNION ALL SELECT oid, typname, typnamespace FROM pg_type WHERE typcategory NOT IN ('A', 'C')
              UNION ALL SELECT oid, proname, pronamespace FROM pg_proc) objects
            WHERE namespace = (SELECT oid FROM pg_namespace WHERE nspname = ?)
              AND NOT EXISTS (SELECT FROM pg_depend WHERE objid = objects.oid AND deptype = 'e')""";
    private static final String MYSQL_OBJECTS = """
            SELECT table_name FROM information_schema.tables WHERE table_schema = ?
            UNION ALL SELECT routine_name FROM information_schema.routines WHERE routine_schema = ?
            UNION ALL SELECT event_name FROM information_schema.events WHERE event_schema = ?""";
    private static final Map<String, String> OBJECTS = Map.of("PostgreSQL", POSTGRES_OBJECTS, "MySQL", MYSQL_OBJECTS, "MariaDB", MYSQL_OBJECTS);

    /** This runs before a bean's init method, which may be migrate. */
    @Override
    public Object postProcessBeforeInitialization(Object bean, String name) {
        if (bean instanceof Flyway flyway && flyway.getConfiguration().getDataSource() != null) {
            String schema = schemaForHistory(flyway.getConfiguration());
            if (schema != null) {
                LOG.info("The schema \"" + schema + "\" is empty except for decree's tables, so Flyway starts with an empty history.");
                createHistory(flyway.getConfiguration(), schema);
            }
        }
        return bean;
    }

    /** Returns Flyway's default schema if its schemas have objects of decree and no others, and otherwise null. */
    private static String schemaForHistory(Configuration settings) {
        try (Connection connection = settings.getDataSource().getConnection()) {
            String query = OBJECTS.get(connection.getMetaData().getDatabaseProductName());
            if (query == null) {
                return null;
            }
            List<String> schemas = new ArrayList<>(List.of(settings.getSchemas()));
            if (settings.getDefaultSchema() != null) {
                schemas.addFirst(settings.getDefaultSchema());
            } else if (schemas.isEmpty()) {
                schemas.add(connection.getSchema() != null ? connection.getSchema() : connection.getCatalog());
            }
            Set<String> objects = objects(connection, query, schemas);
            return !objects.isEmpty() && DECREE_OBJECTS.containsAll(objects) ? schemas.getFirst() : null;
        } catch (SQLException e) {
            // Flyway may be set to wait for the database, or may never be run.
            LOG.warn("Cannot check whether Flyway's schema has only decree's tables: " + e.getMessage());
            return null;
        }
    }

    private static Set<String> objects(Connection connection, String query, List<String> schemas) throws SQLException {
        Set<String> names = new HashSet<>();
        try (PreparedStatement statement = connection.prepareStatement(query)) {
            for (String schema : schemas) {
                for (int i = 1; i <= query.chars().filter(c -> c == '?').count(); i++) {
                    statement.setString(i, schema);
                }
                try (ResultSet rows = statement.executeQuery()) {
                    while (rows.next()) {
                        names.add(rows.getString(1));
                    }
                }
            }
        }
        return names;
    }

    /**
     * With skipExecutingMigrations, Flyway creates its history in any schema, and records each migration as applied. This Flyway must
     * therefore find none, so it has no resolvers and is not a copy of the application's.
     */
    private static void createHistory(Configuration settings, String schema) {
        Flyway.configure(settings.getClassLoader()).dataSource(settings.getDataSource()).initSql(settings.getInitSql())
                .defaultSchema(schema).schemas(settings.getSchemas()).createSchemas(settings.isCreateSchemas())
                .table(settings.getTable()).tablespace(settings.getTablespace()).installedBy(settings.getInstalledBy())
                .skipDefaultResolvers(true).skipDefaultCallbacks(true).validateOnMigrate(false).skipExecutingMigrations(true)
                .load().migrate();
    }
}
