-- Whole statements that need no token, one in each line. $1 stands for any string, number or parameter.
-- Health checks
SELECT 1
SELECT 1+1
SELECT now()
-- What drivers ask when they connect
SELECT version()
SELECT pg_catalog.version()
SELECT current_schema()
SELECT current_schema
SELECT current_database()
SELECT * FROM current_schema()
SELECT * FROM current_database()
SELECT current_user
SELECT current_setting($1)
SELECT current_setting($1, true)
SELECT pg_backend_pid()
SELECT pg_is_in_recovery()
SELECT pg_catalog.pg_is_in_recovery()
-- How psycopg, SQLAlchemy, Django, asyncpg, postgres.js and Sequelize look up types
SELECT typname AS name, oid, typarray AS array_oid, oid::regtype::text AS regtype, typdelim AS delimiter FROM pg_type t WHERE t.oid = to_regtype($1) ORDER BY t.oid
SELECT typname AS name, oid, typarray AS array_oid, oid::regtype::text AS regtype, typdelim AS delimiter FROM pg_type t WHERE t.oid = $1::regtype ORDER BY t.oid
SELECT t.oid, typarray FROM pg_type t JOIN pg_namespace ns ON typnamespace = ns.oid WHERE typname = $1
SELECT oid, typarray FROM pg_type WHERE typname = $1
SELECT t.oid, t.typelem AS elemtype, t.typtype AS kind FROM pg_catalog.pg_type AS t WHERE t.oid = $1
SELECT t.oid, t.typelem AS elemtype, t.typtype AS kind FROM pg_catalog.pg_type AS t INNER JOIN pg_catalog.pg_namespace ns ON (ns.oid = t.typnamespace) WHERE t.typname = $1 AND ns.nspname = $2
SELECT b.oid, b.typarray FROM pg_catalog.pg_type a LEFT JOIN pg_catalog.pg_type b ON b.oid = a.typelem WHERE a.typcategory = 'A' GROUP BY b.oid, b.typarray ORDER BY b.oid
WITH ranges AS (SELECT pg_range.rngtypid, pg_type.typname AS rngtypname, pg_type.typarray AS rngtyparray, pg_range.rngsubtype FROM pg_range LEFT OUTER JOIN pg_type ON pg_type.oid = pg_range.rngtypid) SELECT pg_type.typname, pg_type.typtype, pg_type.oid, pg_type.typarray, ranges.rngtypname, ranges.rngtypid, ranges.rngtyparray FROM pg_type LEFT OUTER JOIN ranges ON pg_type.oid = ranges.rngsubtype WHERE (pg_type.typtype IN ('b', 'e'))
-- What JDBC asks for pools and frameworks
SELECT current_catalog
SELECT setting FROM pg_catalog.pg_settings WHERE name = $1
SELECT string_agg(word, ',') FROM pg_catalog.pg_get_keywords() WHERE word <> ALL ($1::text[])
SELECT t.typlen FROM pg_catalog.pg_type t, pg_catalog.pg_namespace n WHERE t.typnamespace = n.oid AND t.typname = 'name' AND n.nspname = 'pg_catalog'
-- How asyncpg's pool resets a connection
SELECT pg_advisory_unlock_all()
-- Hibernate
SELECT * FROM information_schema.sequences
