SELECT JSON_OBJECT('table', JSON_OBJECT('transactions', TRANSACTIONS, 'switch', CASE
    WHEN CAST(@fencing_guard AS BINARY) = 'off' THEN '@fencing_guard'
    WHEN LENGTH(@fencing_fences) > 0 THEN '@fencing_fences' END))
  FROM information_schema.TABLES LEFT JOIN information_schema.ENGINES USING (ENGINE)
  WHERE TABLE_SCHEMA = {schema} AND TABLE_NAME = {table}
UNION ALL SELECT JSON_OBJECT('column', COLUMN_NAME)
  FROM information_schema.COLUMNS WHERE TABLE_SCHEMA = {schema} AND TABLE_NAME = {table}
UNION ALL SELECT JSON_OBJECT('trigger', JSON_OBJECT('name', TRIGGER_NAME, 'timing', ACTION_TIMING,
    'event', EVENT_MANIPULATION, 'body', ACTION_STATEMENT))
  FROM information_schema.TRIGGERS WHERE EVENT_OBJECT_SCHEMA = {schema} AND EVENT_OBJECT_TABLE = {table}
    AND LOCATE('{prefix}', TRIGGER_NAME) = 1 AND LENGTH(ACTION_STATEMENT) > 0
