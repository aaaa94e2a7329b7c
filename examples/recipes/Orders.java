import com.zaxxer.hikari.HikariDataSource;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;

record Orders(CuratorFramework zookeeper, HikariDataSource pool) {
    void pay(long order, long amount) throws Exception {
        var lock = new InterProcessMutex(zookeeper, "/order/" + order) {
            String node() {
                return getLockPath();
            }
        };
        lock.acquire();
        try {
            var node = zookeeper.checkExists().forPath(lock.node());
            if (node == null) {
                throw new IllegalStateException("NOTHELD the session has expired");
            }
            write(order, amount, node.getCzxid());
        } finally {
            lock.release();
        }
    }

    private void write(long order, long amount, long token) throws Exception {
        var text = pool.getJdbcUrl().startsWith("jdbc:postgresql:")
            ? "SELECT set_config('fencegate.resource', ?, true), fencegate.set_config('fencegate.token', ?, true)"
            : "SET fencegate = ON, @fencing_resource = ?, @fencing_token = ?";
        try (var db = pool.getConnection(); var fence = db.prepareStatement(text); var sql = db.createStatement()) {
            db.setAutoCommit(false);
            fence.setString(1, "order/" + order);
            fence.setString(2, Long.toString(token));
            fence.execute();
            var row = sql.executeQuery("SELECT paid FROM orders WHERE id = " + order);
            row.next();
            sql.executeUpdate("UPDATE orders SET paid = " + (row.getLong(1) + amount) + " WHERE id = " + order);
            db.commit();
        }
    }
}
