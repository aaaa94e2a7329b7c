  DECLARE
    policy TEXT DEFAULT '{label}';
    fences text := nullif(current_setting('fencegate.fences', true), '');
    token text := nullif(current_setting('fencegate.token', true), '');
    old_lock text := {old};
    new_lock text := {new};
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
      WHEN TG_NAME = '{prefix}notes' THEN ARRAY[]::text[]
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
        page := {page};
        notes := coalesce(current_setting({setting}, true), '');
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
      WHEN TG_NAME <> '{prefix}notes' THEN NULL
      WHEN coalesce(current_setting('fencegate_guard.moved_at', true), '') = ''
        OR current_setting('fencegate_guard.moved_at') <> extract(epoch FROM statement_timestamp())::text THEN NEW.ctid
    END::text::point;
    IF place IS NOT NULL THEN
      page := {page};
      notes := coalesce(current_setting({setting}, true), '');
      IF page IS NOT NULL AND octet_length(notes) < 16384 THEN
        notes := set_config({setting}, CASE WHEN strpos(notes, page) > 0
          THEN replace(notes, page, page || ',' || place[1]::integer)
          ELSE page || ',' || place[1]::integer || ',' || notes END, true);
      END IF;
    END IF;
    RETURN NEW;
  END
