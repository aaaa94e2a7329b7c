package io.fencegate.tests;

import static io.fencegate.tests.Site.newOrder;
import static io.fencegate.tests.Site.port;

import com.zaxxer.hikari.HikariDataSource;
import io.fencegate.FencedDataSource;
import java.util.ArrayList;
import java.util.List;
import javax.sql.DataSource;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.transaction.support.TransactionTemplate;

/** A server with a driver. Its pool uses the listener with {@code missing: deny}, so each statement proves that it has a token. */
final class Database {
    static final Database POSTGRES = new Database("postgresql", "postgres", "");
    /** Since version 4, MariaDB's driver insists on TLS by default. */
    static final Database MARIADB = new Database("mariadb", "mysql", "?sslMode=disable");
    static final List<Database> ALL = new ArrayList<>(List.of(POSTGRES, MARIADB, new Database("mysql", "mysql", "")));

    static {
        if (Site.IS_LONG) {
            ALL.add(new Database("postgresql", "postgres", "?preferQueryMode=simple"));
            ALL.add(new Database("postgresql", "postgres", "?autosave=always&prepareThreshold=1"));
            ALL.add(new Database("mariadb", "mysql", "?sslMode=disable&useServerPrepStmts=true"));
        }
        if (System.getenv("PORT_oracle") != null) {
            String login = "?sslMode=DISABLED&allowPublicKeyRetrieval=true";
            ALL.add(new Database("mysql", "oracle", login));
            ALL.add(new Database("mysql", "oracle", login + "&useServerPrepStmts=true&cachePrepStmts=true&useLocalSessionState=true"));
        }
    }

    final String server;
    final DataSource source;
    final JdbcTemplate sql;
    final JdbcTemplate direct;
    final String driver;
    private final String options;

    private Database(String driver, String server, String options) {
        this.driver = driver;
        this.server = server;
        this.options = options;
        source = new FencedDataSource(pool("_deny"));
        sql = new JdbcTemplate(source);
        direct = new JdbcTemplate(pool(""));
    }

    static int pay(JdbcTemplate sql, int order, int amount) {
        return sql.update("UPDATE orders SET paid = paid + ? WHERE id = ?", amount, order);
    }

    int pay(int order, int amount) {
        return pay(sql, order, amount);
    }

    int order() {
        int order = newOrder();
        direct.update("INSERT INTO orders VALUES (?, 0)", order);
        return order;
    }

    int paid(int order) {
        return direct.queryForObject("SELECT paid FROM orders WHERE id = ?", Integer.class, order);
    }

    TransactionTemplate transaction() {
        return new TransactionTemplate(new DataSourceTransactionManager(source));
    }

    void inTransaction(Runnable work) {
        transaction().executeWithoutResult(status -> work.run());
    }

    String url(int port) {
        return "jdbc:" + driver + "://127.0.0.1:" + port + "/shop" + options;
    }

    JdbcTemplate through(int port) {
        return new JdbcTemplate(new FencedDataSource(new DriverManagerDataSource(url(port), "app", "secret")));
    }

    HikariDataSource pool(String listener) {
        HikariDataSource pool = new HikariDataSource();
        pool.setJdbcUrl(url(port(server + listener)));
        pool.setUsername("app");
        pool.setPassword("secret");
        pool.setMinimumIdle(0);
        pool.setMaximumPoolSize(4);
        pool.setConnectionTimeout(Site.PATIENCE.toMillis());
        return pool;
    }

    @Override
    public String toString() {
        return driver + " at " + server + options;
    }
}
