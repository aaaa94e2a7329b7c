SET @failed = 0, @step = NULL; DROP USER IF EXISTS 'fencegate_locked'@'%'; CREATE USER 'fencegate_locked'@'%' REQUIRE SUBJECT '/CN=fencegate-locked' ACCOUNT LOCK; SET @failed = @failed + @@error_count;
GRANT SELECT, INSERT ON `app`.* TO 'fencegate_locked'@'%'; SET @failed = @failed + @@error_count;
SET @step = IF(@failed OR EXISTS (SELECT 1 FROM mysql.user WHERE user = 'worker' AND host = '127.0.0.1'), 'DROP USER ''fencegate_locked''@''%''', 'RENAME USER ''worker''@''%'' TO ''worker''@''127.0.0.1'', ''fencegate_locked''@''%'' TO ''worker''@''%'''); PREPARE step FROM @step; EXECUTE step;
