  IF {new} IS NULL AND {has_token} THEN
    SET @fencegate_guard_cleared_by = {tokens};
  END IF;
