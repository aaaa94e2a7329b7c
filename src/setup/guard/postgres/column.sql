  IF NOT EXISTS (
    SELECT FROM pg_catalog.pg_attribute JOIN pg_catalog.pg_type t ON t.oid = atttypid
    WHERE attrelid = target AND attname = {column}
      AND ({condition})
  ) THEN
    RAISE 'fencegate guard: % has no column % {types}', target, {column};
  END IF;
