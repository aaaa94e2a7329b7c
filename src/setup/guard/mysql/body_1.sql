BEGIN
  DECLARE needed LONGBLOB DEFAULT {resource};
  IF (LOCATE(CONCAT(',', REPLACE(REPLACE(REPLACE(needed, '%', '%25'), ',', '%2C'), '=', '%3D'), '='),
      CONCAT(',', CAST(@fencing_fences AS BINARY))) > 0
    OR (LENGTH(@fencing_token) > 0 AND needed = CAST(@fencing_resource AS BINARY))
    OR CAST(@fencing_guard AS BINARY) = 'off') IS NOT TRUE THEN
    BEGIN
      DECLARE policy TEXT DEFAULT '{label}';
      DECLARE refusal TEXT CHARACTER SET utf8mb4 DEFAULT LEFT(CONCAT('fencegate: ',
        IF(LENGTH(@fencing_fences) > 0 OR LENGTH(@fencing_token) > 0, 'wrong-lock', 'missing-token'), ': this {event} ',
        COALESCE(CONCAT('needs the lock ', CONVERT(needed USING utf8mb4)),
          CONCAT('meets a NULL key, which has no lock under ', CONVERT(policy USING utf8mb4)))), 128);
      SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = refusal;
    END;
  END IF;
END
