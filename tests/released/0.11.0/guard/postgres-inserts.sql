-- Made by fencegate guard. Don't edit the SQL: fencegate verify compares it.
DO $migration$
DECLARE
  target regclass := '"t"';
  members oid[] := ARRAY(
    WITH RECURSIVE tree (id) AS (
      SELECT target::oid UNION SELECT inhrelid FROM pg_catalog.pg_inherits JOIN tree ON inhparent = id
    ) SELECT id FROM tree);
  item record;
  routine text;
BEGIN
  IF NOT EXISTS (
    SELECT FROM pg_catalog.pg_attribute JOIN pg_catalog.pg_type t ON t.oid = atttypid
    WHERE attrelid = target AND attname = 'id'
      AND (typcategory IN ('S', 'E') OR typoutput::text IN ('int2out', 'int4out', 'int8out', 'numeric_out', 'uuid_out', 'date_out'))
  ) THEN
    RAISE 'fencegate guard: % has no column % with an exact number, a text, a uuid or a date. For bytes, write {COLUMN:hex}', target, 'id';
  END IF;
  FOR item IN
    SELECT tgname, tgrelid, tgfoid FROM pg_catalog.pg_trigger
    WHERE tgrelid = ANY (members) AND tgparentid = 0 AND starts_with(tgname, 'fencegate_guard_')
  LOOP
    EXECUTE format('DROP TRIGGER %I ON %s', item.tgname, item.tgrelid::regclass);
    IF strpos(item.tgfoid::regproc::text, 'fencegate_guard_') > 0
      AND NOT EXISTS (SELECT FROM pg_catalog.pg_trigger WHERE tgfoid = item.tgfoid) THEN
      EXECUTE format('DROP FUNCTION %s', item.tgfoid::regprocedure);
    END IF;
  END LOOP;
  SELECT format('%s.fencegate_guard_t_1f330d90854b()', relnamespace::regnamespace) INTO routine
  FROM pg_catalog.pg_class WHERE oid = target;
  EXECUTE format('CREATE OR REPLACE FUNCTION %s RETURNS trigger LANGUAGE plpgsql
    SET search_path = pg_catalog, pg_temp SET DateStyle = iso AS %L', routine, $body$
  DECLARE
    policy TEXT DEFAULT 'order/{id} --inserts';
    fences text := nullif(current_setting('fencegate.fences', true), '');
    token text := nullif(current_setting('fencegate.token', true), '');
    old_lock text := 'order/' || OLD."id"::text;
    new_lock text := 'order/' || NEW."id"::text;
    needed text;
    is_own boolean;
    place point;
    page text;
    notes text;
  BEGIN
    IF current_setting('fencing.guard', true) = 'off' THEN
      RETURN NEW;
    END IF;
    FOREACH needed IN ARRAY CASE
      WHEN TG_NAME = 'fencegate_guard_notes' THEN ARRAY[]::text[]
      WHEN old_lock <> new_lock THEN ARRAY[old_lock, new_lock]
      ELSE ARRAY[coalesce(old_lock, new_lock)]
    END LOOP
      CONTINUE WHEN
        strpos(',' || fences, ',' || replace(replace(replace(needed, '%', '%25'), ',', '%2C'), '=', '%3D') || '=') > 0
        OR (token IS NOT NULL AND needed = nullif(current_setting('fencegate.resource', true), ''))
        OR (needed IS NULL AND TG_WHEN = 'BEFORE' AND TG_OP = 'UPDATE')
        OR (needed IS NULL AND TG_OP = 'INSERT' AND coalesce(fences, token) IS NOT NULL);
      IF TG_OP IN ('UPDATE', 'DELETE') AND needed IS NOT DISTINCT FROM old_lock THEN
        place := OLD.ctid::text::point;
        page := ';' || TG_RELID || '/' || pg_relation_filenode(TG_RELID) || '/' || place[0]::bigint || ':';
        notes := coalesce(current_setting('fencegate_guard.own_' || place[0]::bigint % 64, true), '');
        is_own := strpos(split_part(split_part(notes, page, 2), ';', 1), ',' || place[1]::integer || ',') > 0;
        CONTINUE WHEN is_own;
      END IF;
      RAISE USING ERRCODE = 'ZF001',
        MESSAGE = format('fencegate: %s: this %s of %I %s',
          CASE WHEN coalesce(fences, token) IS NULL THEN 'missing-token' ELSE 'wrong-lock' END, TG_OP, TG_TABLE_NAME,
          CASE WHEN needed IS NOT NULL THEN 'needs the lock ' || needed
            WHEN TG_OP = 'TRUNCATE' THEN 'would need every lock'
            ELSE 'meets a NULL key, which has no lock under ' || policy END),
        HINT = 'Take the lock before the transaction begins. A migration can use SET LOCAL fencing.guard = ''off''.';
    END LOOP;
    IF (TG_OP = 'UPDATE' AND old_lock = new_lock AND is_own IS NULL) OR TG_OP = 'TRUNCATE' THEN
      RETURN NEW;
    ELSIF TG_OP = 'DELETE' THEN
      IF (is_own IS NULL OR old_lock IS NULL) AND pg_partition_root(TG_RELID) IS NOT NULL THEN
        notes := set_config('fencegate_guard.moved_at', extract(epoch FROM statement_timestamp())::text, true);
      END IF;
      RETURN NEW;
    END IF;
    place := CASE
      WHEN TG_WHEN = 'BEFORE' THEN CASE WHEN old_lock IS NULL AND new_lock IS NOT NULL THEN OLD.ctid END
      WHEN is_own OR new_lock IS NULL THEN NEW.ctid
      WHEN TG_NAME <> 'fencegate_guard_notes' THEN NULL
      WHEN coalesce(current_setting('fencegate_guard.moved_at', true), '') = ''
        OR current_setting('fencegate_guard.moved_at') <> extract(epoch FROM statement_timestamp())::text THEN NEW.ctid
    END::text::point;
    IF place IS NOT NULL THEN
      page := ';' || TG_RELID || '/' || pg_relation_filenode(TG_RELID) || '/' || place[0]::bigint || ':';
      notes := coalesce(current_setting('fencegate_guard.own_' || place[0]::bigint % 64, true), '');
      IF page IS NOT NULL AND octet_length(notes) < 16384 THEN
        notes := set_config('fencegate_guard.own_' || place[0]::bigint % 64, CASE WHEN strpos(notes, page) > 0
          THEN replace(notes, page, page || ',' || place[1]::integer)
          ELSE page || ',' || place[1]::integer || ',' || notes END, true);
      END IF;
    END IF;
    RETURN NEW;
  END
  $body$);
  FOR item IN
    SELECT oid::regclass AS id, relkind, relispartition FROM pg_catalog.pg_class WHERE oid = ANY (members)
  LOOP
    EXECUTE format('CREATE TRIGGER fencegate_guard_truncate BEFORE TRUNCATE ON %s EXECUTE FUNCTION %s', item.id, routine);
    -- A partition gets the row triggers of its parent.
    CONTINUE WHEN item.relispartition AND item.id <> target;
    EXECUTE format('CREATE TRIGGER fencegate_guard_rows AFTER INSERT OR UPDATE OR DELETE ON %s FOR EACH ROW EXECUTE FUNCTION %s', item.id, routine);
    -- A row that moves to another partition fires no AFTER UPDATE.
    IF item.relkind = 'p' OR item.relispartition THEN
      EXECUTE format('CREATE TRIGGER fencegate_guard_moves BEFORE UPDATE ON %s FOR EACH ROW EXECUTE FUNCTION %s', item.id, routine);
    END IF;
  END LOOP;
END
$migration$;
