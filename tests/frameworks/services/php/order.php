<?php
// An old page, which writes with each method.
require 'write.php';

write($_REQUEST['id'] ?? null);
