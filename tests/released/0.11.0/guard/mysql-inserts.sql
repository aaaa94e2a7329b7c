-- Made by fencegate guard. Don't edit the SQL: fencegate verify compares it.
SET sql_mode = IF(EXISTS (SELECT 1 FROM information_schema.TABLES JOIN information_schema.ENGINES USING (ENGINE)
    WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 't' AND TRANSACTIONS = 'YES'),
  @@sql_mode, 'fencegate guard: there is no table t with transactions (InnoDB)');
SET sql_mode = IF((SELECT COUNT(*), COUNT(*) FROM information_schema.TRIGGERS WHERE EVENT_OBJECT_SCHEMA = DATABASE()
    AND LOCATE('fencegate_guard_t_e3b98a4da31a', TRIGGER_NAME) = 1)
  = (SELECT COUNT(*), COUNT(IF(LOCATE('fencegate_guard_t_e3b98a4da31a', TRIGGER_NAME) = 1, 1, NULL))
    FROM information_schema.TRIGGERS WHERE EVENT_OBJECT_SCHEMA = DATABASE()
    AND EVENT_OBJECT_TABLE = 't' AND LOCATE('fencegate_guard_', TRIGGER_NAME) = 1),
  @@sql_mode, 'fencegate guard: a guarded table was renamed. First remove its guard under the old name');
SET sql_mode = IF(EXISTS (SELECT 1 FROM information_schema.COLUMNS
    WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME = 't' AND HEX(LOWER(COLUMN_NAME)) = HEX(LOWER('id'))
    AND (CHARACTER_SET_NAME <> 'binary' OR DATA_TYPE IN ('tinyint', 'smallint', 'mediumint', 'int', 'bigint', 'decimal', 'uuid', 'date'))),
  @@sql_mode, 'fencegate guard: the table has no column id with an exact number or text or date. For bytes write {COLUMN:hex} or {COLUMN:uuid}');
SET @mode_before_guard = @@sql_mode, sql_mode = 'NO_ENGINE_SUBSTITUTION';
LOCK TABLES `t` WRITE;
DROP TRIGGER IF EXISTS `fencegate_guard_t_e3b98a4da31a_old`;
DELIMITER //
CREATE TRIGGER `fencegate_guard_t_e3b98a4da31a_old` BEFORE UPDATE ON `t` FOR EACH ROW
BEGIN
  DECLARE needed LONGBLOB DEFAULT CONCAT('order/', CAST(CONVERT(OLD.`id` USING utf8mb4) AS BINARY));
  IF (LOCATE(CONCAT(',', REPLACE(REPLACE(REPLACE(needed, '%', '%25'), ',', '%2C'), '=', '%3D'), '='),
      CONCAT(',', CAST(@fencing_fences AS BINARY))) > 0
    OR (LENGTH(@fencing_token) > 0 AND needed = CAST(@fencing_resource AS BINARY))
    OR (needed IS NULL AND TRUE)
    OR CAST(@fencing_guard AS BINARY) = 'off') IS NOT TRUE THEN
    BEGIN
      DECLARE policy TEXT DEFAULT 'order/{id} --inserts';
      DECLARE refusal TEXT CHARACTER SET utf8mb4 DEFAULT LEFT(CONCAT('fencegate: ',
        IF(LENGTH(@fencing_fences) > 0 OR LENGTH(@fencing_token) > 0, 'wrong-lock', 'missing-token'), ': this UPDATE ',
        COALESCE(CONCAT('needs the lock ', CONVERT(needed USING utf8mb4)),
          CONCAT('meets a NULL key, which has no lock under ', CONVERT(policy USING utf8mb4)))), 128);
      SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = refusal;
    END;
  END IF;
END//
DELIMITER ;
DROP TRIGGER IF EXISTS `fencegate_guard_t_e3b98a4da31a_new`;
DELIMITER //
CREATE TRIGGER `fencegate_guard_t_e3b98a4da31a_new` AFTER UPDATE ON `t` FOR EACH ROW
BEGIN
  DECLARE needed LONGBLOB DEFAULT COALESCE(CONCAT('order/', CAST(CONVERT(NEW.`id` USING utf8mb4) AS BINARY)), CONCAT('order/', CAST(CONVERT(OLD.`id` USING utf8mb4) AS BINARY)));
  IF (LOCATE(CONCAT(',', REPLACE(REPLACE(REPLACE(needed, '%', '%25'), ',', '%2C'), '=', '%3D'), '='),
      CONCAT(',', CAST(@fencing_fences AS BINARY))) > 0
    OR (LENGTH(@fencing_token) > 0 AND needed = CAST(@fencing_resource AS BINARY))
    OR (needed IS NULL AND FALSE)
    OR CAST(@fencing_guard AS BINARY) = 'off') IS NOT TRUE THEN
    BEGIN
      DECLARE policy TEXT DEFAULT 'order/{id} --inserts';
      DECLARE refusal TEXT CHARACTER SET utf8mb4 DEFAULT LEFT(CONCAT('fencegate: ',
        IF(LENGTH(@fencing_fences) > 0 OR LENGTH(@fencing_token) > 0, 'wrong-lock', 'missing-token'), ': this UPDATE ',
        COALESCE(CONCAT('needs the lock ', CONVERT(needed USING utf8mb4)),
          CONCAT('meets a NULL key, which has no lock under ', CONVERT(policy USING utf8mb4)))), 128);
      SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = refusal;
    END;
  END IF;
  IF CONCAT('order/', CAST(CONVERT(NEW.`id` USING utf8mb4) AS BINARY)) IS NULL AND (LENGTH(@fencing_fences) > 0 OR LENGTH(@fencing_token) > 0) THEN
    SET @fencegate_guard_cleared_by = CONCAT_WS(',', CAST(@fencing_fences AS BINARY), CAST(@fencing_resource AS BINARY), CAST(@fencing_token AS BINARY));
  END IF;
END//
DELIMITER ;
DROP TRIGGER IF EXISTS `fencegate_guard_t_e3b98a4da31a_delete`;
DELIMITER //
CREATE TRIGGER `fencegate_guard_t_e3b98a4da31a_delete` BEFORE DELETE ON `t` FOR EACH ROW
BEGIN
  DECLARE needed LONGBLOB DEFAULT CONCAT('order/', CAST(CONVERT(OLD.`id` USING utf8mb4) AS BINARY));
  IF (LOCATE(CONCAT(',', REPLACE(REPLACE(REPLACE(needed, '%', '%25'), ',', '%2C'), '=', '%3D'), '='),
      CONCAT(',', CAST(@fencing_fences AS BINARY))) > 0
    OR (LENGTH(@fencing_token) > 0 AND needed = CAST(@fencing_resource AS BINARY))
    OR (needed IS NULL AND CAST(@fencegate_guard_cleared_by AS BINARY) = CONCAT_WS(',', CAST(@fencing_fences AS BINARY), CAST(@fencing_resource AS BINARY), CAST(@fencing_token AS BINARY)))
    OR CAST(@fencing_guard AS BINARY) = 'off') IS NOT TRUE THEN
    BEGIN
      DECLARE policy TEXT DEFAULT 'order/{id} --inserts';
      DECLARE refusal TEXT CHARACTER SET utf8mb4 DEFAULT LEFT(CONCAT('fencegate: ',
        IF(LENGTH(@fencing_fences) > 0 OR LENGTH(@fencing_token) > 0, 'wrong-lock', 'missing-token'), ': this DELETE ',
        COALESCE(CONCAT('needs the lock ', CONVERT(needed USING utf8mb4)),
          CONCAT('meets a NULL key, which has no lock under ', CONVERT(policy USING utf8mb4)))), 128);
      SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = refusal;
    END;
  END IF;
END//
DELIMITER ;
DROP TRIGGER IF EXISTS `fencegate_guard_t_e3b98a4da31a_insert`;
DELIMITER //
CREATE TRIGGER `fencegate_guard_t_e3b98a4da31a_insert` AFTER INSERT ON `t` FOR EACH ROW
BEGIN
  DECLARE needed LONGBLOB DEFAULT CONCAT('order/', CAST(CONVERT(NEW.`id` USING utf8mb4) AS BINARY));
  IF (LOCATE(CONCAT(',', REPLACE(REPLACE(REPLACE(needed, '%', '%25'), ',', '%2C'), '=', '%3D'), '='),
      CONCAT(',', CAST(@fencing_fences AS BINARY))) > 0
    OR (LENGTH(@fencing_token) > 0 AND needed = CAST(@fencing_resource AS BINARY))
    OR (needed IS NULL AND (LENGTH(@fencing_fences) > 0 OR LENGTH(@fencing_token) > 0))
    OR CAST(@fencing_guard AS BINARY) = 'off') IS NOT TRUE THEN
    BEGIN
      DECLARE policy TEXT DEFAULT 'order/{id} --inserts';
      DECLARE refusal TEXT CHARACTER SET utf8mb4 DEFAULT LEFT(CONCAT('fencegate: ',
        IF(LENGTH(@fencing_fences) > 0 OR LENGTH(@fencing_token) > 0, 'wrong-lock', 'missing-token'), ': this INSERT ',
        COALESCE(CONCAT('needs the lock ', CONVERT(needed USING utf8mb4)),
          CONCAT('meets a NULL key, which has no lock under ', CONVERT(policy USING utf8mb4)))), 128);
      SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = refusal;
    END;
  END IF;
END//
DELIMITER ;
UNLOCK TABLES;
SET sql_mode = @mode_before_guard;
