WITH RECURSIVE tree (id) AS (
      SELECT target::oid UNION SELECT inhrelid FROM pg_catalog.pg_inherits JOIN tree ON inhparent = id
    ) SELECT id FROM tree
