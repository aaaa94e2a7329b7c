  DECLARE
    policy TEXT DEFAULT '{label}';
    fences text := nullif(current_setting('fencegate.fences', true), '');
    token text := nullif(current_setting('fencegate.token', true), '');
    needed text;
  BEGIN
    FOREACH needed IN ARRAY CASE TG_OP
      WHEN 'UPDATE' THEN ARRAY[{old}, {new}]
      WHEN 'INSERT' THEN ARRAY[{new}]
      ELSE ARRAY[{old}]
    END LOOP
      CONTINUE WHEN
        strpos(',' || fences, ',' || replace(replace(replace(needed, '%', '%25'), ',', '%2C'), '=', '%3D') || '=') > 0
        OR (token IS NOT NULL AND needed = nullif(current_setting('fencegate.resource', true), ''))
        OR current_setting('fencing.guard', true) = 'off'
        OR (needed IS NULL AND TG_WHEN = 'BEFORE' AND TG_OP = 'UPDATE');
      RAISE USING ERRCODE = 'ZF001',
        MESSAGE = format('fencegate: %s: this %s of %I %s',
          CASE WHEN coalesce(fences, token) IS NULL THEN 'missing-token' ELSE 'wrong-lock' END, TG_OP, TG_TABLE_NAME,
          CASE WHEN needed IS NOT NULL THEN 'needs the lock ' || needed
            WHEN TG_OP = 'TRUNCATE' THEN 'would need every lock'
            ELSE 'meets a NULL key, which has no lock under ' || policy END),
        HINT = 'Take the lock before the transaction begins. A migration can use SET LOCAL fencing.guard = ''off''.';
    END LOOP;
    RETURN NEW;
  END
