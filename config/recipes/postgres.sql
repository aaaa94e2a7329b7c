-- Takes the same lock as `fencegate hold`, and returns its token. Without the lock, as after a timeout, it returns no row.
-- Keep this connection open, without a pooler, and write on a second one through the gate.
-- Commit each statement at once. Otherwise a lost connection undoes the count, and the next holder gets the same token.
-- The loop polls, because a wait in pg_advisory_lock would block the holder's CREATE INDEX CONCURRENTLY.
CREATE TABLE IF NOT EXISTS fencegate_locks (lock bigint PRIMARY KEY, epoch bigint NOT NULL, pid integer NOT NULL);
DO $$ BEGIN
    WHILE NOT pg_try_advisory_lock(hashtextextended('nightly', 0)) LOOP PERFORM pg_sleep(0.1); COMMIT; END LOOP;
END $$;
INSERT INTO fencegate_locks AS last (lock, epoch, pid)
    SELECT hashtextextended('nightly', 0), (extract(epoch FROM clock_timestamp()) * 1000000)::bigint, pid FROM pg_locks
        WHERE locktype = 'advisory' AND granted AND pid = pg_backend_pid() AND objsubid = 1
        AND (classid::bigint << 32 | objid::bigint) = hashtextextended('nightly', 0)
    ON CONFLICT (lock) DO UPDATE SET epoch = greatest(last.epoch + 1, excluded.epoch), pid = excluded.pid
    RETURNING epoch;
