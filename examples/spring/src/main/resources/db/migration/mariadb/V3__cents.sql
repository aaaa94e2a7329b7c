-- This changes orders without their locks, so stop the older instances first.
SET @fencing_guard = 'off';
UPDATE orders SET paid = paid * 100;
