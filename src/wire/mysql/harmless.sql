-- Whole statements that need no token, one in each line. ? stands for any string, number or parameter.
-- Health checks
SELECT 1
SELECT 1+1
SELECT 1 FROM DUAL
DO 1
SELECT NOW()
-- What drivers and the command line ask when they connect
SELECT VERSION()
SELECT DATABASE()
SELECT SCHEMA()
SELECT USER()
SELECT CONNECTION_ID()
SELECT DATABASE(), USER() LIMIT 1
SELECT $$
-- Only transaction control
UNLOCK TABLES
-- Connector/J
SELECT WORD FROM INFORMATION_SCHEMA.KEYWORDS WHERE RESERVED = 1 ORDER BY WORD
-- Django
SELECT VERSION(), @@sql_mode, @@default_storage_engine, @@sql_auto_is_null, @@lower_case_table_names, CONVERT_TZ(?, ?, ?) IS NOT NULL
-- Hibernate
SELECT table_name FROM information_schema.TABLES WHERE table_schema = DATABASE() AND table_type = 'SEQUENCE'
