SELECT json_build_object(
  'name', c.oid::regclass::text,
  'has_moves', relkind = 'p' OR relispartition,
  'columns', ARRAY(SELECT attname FROM pg_catalog.pg_attribute WHERE attrelid = c.oid AND NOT attisdropped),
  'is_replica', current_setting('session_replication_role') = 'replica',
  'switch', CASE
    WHEN current_setting('fencing.guard', true) = 'off' THEN 'fencing.guard'
    WHEN current_setting('fencegate.fences', true) <> '' THEN 'fencegate.fences'
    ELSE (
      SELECT min('fencegate.token'::text) FROM pg_catalog.pg_db_role_setting, unnest(setconfig) AS setting
      WHERE setting ILIKE 'fencegate.token=_%'
        AND setrole IN (0, (SELECT oid FROM pg_catalog.pg_roles WHERE rolname = session_user))
        AND setdatabase IN (0, (SELECT oid FROM pg_catalog.pg_database WHERE datname = current_database())))
  END,
  'triggers', ARRAY(
    SELECT json_build_object(
      'name', tgname, 'kind', tgtype, 'firing', tgenabled, 'body', prosrc, 'settings', coalesce(proconfig, '{{}}'),
      'is_limited', tgqual IS NOT NULL OR tgattr::text <> '' OR tgdeferrable)
    FROM pg_catalog.pg_trigger JOIN pg_catalog.pg_proc p ON p.oid = tgfoid
    WHERE tgrelid = c.oid AND starts_with(tgname, '{prefix}') ORDER BY tgname))
FROM to_regclass({table}) AS target, pg_catalog.pg_class c
WHERE c.oid = ANY (ARRAY({tree}))
ORDER BY c.oid <> target, c.oid
