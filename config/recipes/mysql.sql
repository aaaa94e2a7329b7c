-- Takes the same lock as `fencegate hold`, and returns its token. If GET_LOCK gives up, it returns no row.
-- Keep this connection open, without a pooler, and write on a second one through the gate.
-- Leave autocommit on. Otherwise a lost connection undoes the count, and the next holder gets the same token.
CREATE TABLE IF NOT EXISTS fencegate_locks
    (name VARBINARY(255) PRIMARY KEY, epoch BIGINT UNSIGNED NOT NULL, connection BIGINT UNSIGNED NOT NULL) ENGINE=InnoDB;
DO GET_LOCK('nightly', 10);
INSERT IGNORE INTO fencegate_locks VALUES ('nightly', 0, 0);
UPDATE fencegate_locks SET connection = CONNECTION_ID(),
    epoch = GREATEST(epoch + 1, FLOOR(UNIX_TIMESTAMP(SYSDATE(6)) * 1000000))
    WHERE name = 'nightly' AND IS_USED_LOCK('nightly') = CONNECTION_ID();
SELECT epoch FROM fencegate_locks
    WHERE name = 'nightly' AND connection = CONNECTION_ID() AND IS_USED_LOCK('nightly') = CONNECTION_ID();
