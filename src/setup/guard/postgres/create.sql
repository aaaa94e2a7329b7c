  SELECT format('%s.{function}()', relnamespace::regnamespace) INTO routine
  FROM pg_catalog.pg_class WHERE oid = target;
  EXECUTE format('CREATE OR REPLACE FUNCTION %s RETURNS trigger LANGUAGE plpgsql
    SET search_path = pg_catalog, pg_temp SET DateStyle = iso AS %L', routine, $body$
{body}  $body$);
  FOR item IN
    SELECT oid::regclass AS id, relkind, relispartition FROM pg_catalog.pg_class WHERE oid = ANY (members)
  LOOP
    EXECUTE format('CREATE TRIGGER {prefix}truncate BEFORE TRUNCATE ON %s EXECUTE FUNCTION %s', item.id, routine);
    -- A partition gets the row triggers of its parent.
    CONTINUE WHEN item.relispartition AND item.id <> target;
    EXECUTE format('CREATE TRIGGER {prefix}rows AFTER {events} ON %s FOR EACH ROW EXECUTE FUNCTION %s', item.id, routine);
{notes}    -- A row that moves to another partition fires no AFTER UPDATE.
    IF item.relkind = 'p' OR item.relispartition THEN
      EXECUTE format('CREATE TRIGGER {prefix}moves BEFORE UPDATE ON %s FOR EACH ROW EXECUTE FUNCTION %s', item.id, routine);
    END IF;
  END LOOP;
