DO $migration$
DECLARE
  target regclass := {target};
  members oid[] := ARRAY(
    {tree});
  item record;
  routine text;
BEGIN
{checks}  FOR item IN
    SELECT tgname, tgrelid, tgfoid FROM pg_catalog.pg_trigger
    WHERE tgrelid = ANY (members) AND tgparentid = 0 AND starts_with(tgname, '{prefix}')
  LOOP
    EXECUTE format('DROP TRIGGER %I ON %s', item.tgname, item.tgrelid::regclass);
    IF strpos(item.tgfoid::regproc::text, '{prefix}') > 0
      AND NOT EXISTS (SELECT FROM pg_catalog.pg_trigger WHERE tgfoid = item.tgfoid) THEN
      EXECUTE format('DROP FUNCTION %s', item.tgfoid::regprocedure);
    END IF;
  END LOOP;
{creation}END
$migration$
