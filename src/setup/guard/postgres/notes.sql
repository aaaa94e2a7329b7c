    -- A transaction may change its own new rows. The condition bounds what that costs in a bulk load.
    EXECUTE format($notes$CREATE TRIGGER {prefix}notes AFTER INSERT ON %s FOR EACH ROW WHEN (CASE
      WHEN current_setting('fencegate_guard.count', true) = '100000' OR current_setting('fencing.guard', true) = 'off' THEN false
      ELSE set_config('fencegate_guard.count', (concat('0', current_setting('fencegate_guard.count', true))::integer + 1)::text, true) <> ''
    END) EXECUTE FUNCTION %s$notes$, item.id, routine);
